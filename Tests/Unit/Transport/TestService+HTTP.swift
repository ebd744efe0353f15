// The test server's responses to plain HTTP.

import HTTP1
import Primitives
import Transport

extension TestService {
    func http(_ request: HTTPRequest, _ call: ServerCall) {
        let text = [(name: "Content-Type", value: "text/plain")]
        switch request.path {
        case "/health": server.respond(call, status: 200, headers: text, body: Array("fine\n".utf8))
        case "/echo":
            server.respond(call, status: 200, headers: text, body: Array("\(request.method) ".utf8) + request.body)
        case "/headers":
            let lines = request.headers.map { "\($0.name): \($0.value)\n" }.sorted().joined()
            server.respond(call, status: 200, headers: text, body: Array(lines.utf8))
        case "/chunks":
            server.startChunks(call, status: 200, headers: text)
            for i in 0..<5 { server.sendChunk(call, Array("chunk \(i)\n".utf8)) }
            server.endChunks(call)
        case "/later":
            server.loop.schedule(after: 20_000_000) { [server] in
                server.respond(call, status: 200, headers: text, body: Array("later\n".utf8))
            }
        default: server.respond(call, status: 404, headers: text, body: Array("404 page not found\n".utf8))
        }
    }
}
