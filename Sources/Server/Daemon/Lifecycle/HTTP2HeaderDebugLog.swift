// With GODEBUG=http2debug=2, etcd prints the headers of every HTTP/2 request, which helps to debug proxies. Covey prints them in the same
// format, with secrets redacted.

import CLI
import HTTP2
import Linux
import Transport

enum HTTP2HeaderDebugLog {
    private static let secrets = ["authorization", "token", "cookie"]

    static func begin(on server: HTTPServer) {
        guard isWanted(ProcessControl.variable("GODEBUG") ?? "") else { return }
        server.observeHead = { ProcessControl.printError(text($0)) }
    }

    static func isWanted(_ settings: String) -> Bool { settings.split(separator: ",").contains("http2debug=2") }

    static func text(_ head: HeaderFieldList) -> String {
        var lines: [String] = []
        head.forEach { name, value in
            let name = String(decoding: name, as: UTF8.self)
            let shown = secrets.contains(name) ? "(a secret)" : GoStrconv.quote(Array(value))
            lines.append("http2: decoded hpack field header field \(GoStrconv.quote(name)) = \(shown)")
        }
        return lines.joined(separator: "\n")
    }
}
