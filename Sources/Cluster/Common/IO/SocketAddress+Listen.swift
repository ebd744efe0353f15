// Parses a listen address of the form HOST:PORT. IPv6 addresses are in brackets.

import Linux

extension SocketAddress {
    /// Nil when the text has another form.
    package static func listening(at place: String) throws(SystemError) -> SocketAddress? {
        guard let colon = place.lastIndex(of: ":") else { return nil }
        let host = place[..<colon].filter { $0 != "[" && $0 != "]" }
        return try resolve(host: host, port: String(place[place.index(after: colon)...]), passive: true).first
    }
}
