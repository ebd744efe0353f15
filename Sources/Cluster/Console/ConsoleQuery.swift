// What the page can ask for with the viewer's identity. See docs/adr/0035-console.md.

import HTTP1
import JSON
import Primitives

package enum ConsoleQuery: Sendable, Equatable {
    /// One level of the key tree, beginning at the key `from`.
    case keys(prefix: [UInt8], from: [UInt8])
    case history(key: [UInt8])
    case value(key: [UInt8], revision: Int64)
    case writer(key: [UInt8])
    case leases(offset: Int)
    case lease(id: Int64)
    case clients
    case backups

    package typealias Handler = @Sendable (ConsoleQuery) async throws -> JSONValue

    static let pathPrefix = "/query/"

    /// Keys are hexadecimal, because they need not be text. Nil if the request is invalid.
    init?(_ request: HTTPRequest) {
        func text(_ name: String) -> String? { request.queryValues(name).first }
        guard let key = Hexadecimal.decode(text("key") ?? ""), let from = Hexadecimal.decode(text("from") ?? ""),
            let revision = Int64(text("revision") ?? "0"), let offset = UInt32(text("offset") ?? "0"),
            let id = UInt64(text("id") ?? "0", radix: 16)
        else { return nil }
        switch request.path.dropFirst(Self.pathPrefix.count) {
        case "keys": self = .keys(prefix: key, from: from)
        case "history": self = .history(key: key)
        case "value": self = .value(key: key, revision: revision)
        case "writer": self = .writer(key: key)
        case "leases": self = .leases(offset: Int(offset))
        case "lease": self = .lease(id: Int64(bitPattern: id))
        case "clients": self = .clients
        case "backups": self = .backups
        default: return nil
        }
    }
}
