// Parses an endpoint as users write it: "host:port", or a URL with http, https, unix or unixs.

struct Endpoint: Hashable, Sendable {
    let text: String
    let isUnix: Bool
    /// Whether the scheme requires TLS; nil without a scheme.
    let isSecure: Bool?
    /// The host name, or the path of a socket.
    let host: String
    /// Empty when the port is missing, which causes an error when connecting.
    let port: String

    init(_ text: String) {
        self.text = text
        var rest = Substring(text)
        var scheme = ""
        for known in ["http", "https", "unix", "unixs"] where text.hasPrefix(known + "://") {
            scheme = known
            rest = rest.dropFirst(known.count + 3)
        }
        // A socket's path may also follow the scheme directly.
        for known in ["unix", "unixs"] where scheme.isEmpty && text.hasPrefix(known + ":") {
            scheme = known
            rest = rest.dropFirst(known.count + 1)
        }
        isSecure = scheme.isEmpty ? nil : scheme.hasSuffix("s")
        isUnix = scheme.hasPrefix("unix")
        if isUnix {
            host = String(rest)
            port = ""
            return
        }
        // A path after the port has no meaning here.
        rest = rest.prefix { $0 != "/" }
        guard let colon = rest.lastIndex(of: ":"), !rest[colon...].contains("]") else {
            host = String(rest)
            port = ""
            return
        }
        let name = rest[..<colon]
        host = name.hasPrefix("[") && name.hasSuffix("]") ? String(name.dropFirst().dropLast()) : String(name)
        port = String(rest[rest.index(after: colon)...])
    }

    /// The `:authority` header of calls. For a Unix socket it is the file name, as in etcd's own clients.
    var authority: String {
        if isUnix { return host.split(separator: "/").last.map(String.init) ?? "localhost" }
        return host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)"
    }
}
