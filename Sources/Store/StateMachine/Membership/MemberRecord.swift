// One member of the cluster, as all members know it.

import CLI
import Primitives

package struct MemberRecord: Hashable, Sendable {
    package var id: MemberID
    package var peerURLs: [String]
    package var isLearner: Bool
    /// Empty until the member has started and published its attributes.
    package var name: String
    package var clientURLs: [String]

    package init(
        id: MemberID, peerURLs: [String], isLearner: Bool = false, name: String = "", clientURLs: [String] = []
    ) {
        self.id = id
        self.peerURLs = peerURLs
        self.isLearner = isLearner
        self.name = name
        self.clientURLs = clientURLs
    }

    package var isStarted: Bool { !name.isEmpty }
}

/// The URLs at which a member's peers can reach it.
package enum PeerURLs {
    /// Returns the URLs sorted and without blanks. Nil when there are none, or when one is not scheme://host:port with nothing
    /// after it. `unix` and `unixs` also accept a path. An etcd member crashes on a URL that it cannot parse, so only plain ones pass.
    package static func validated(_ urls: [String]) -> [String]? {
        guard !urls.isEmpty else { return nil }
        var clean: [String] = []
        for url in urls {
            let text = trimmed(url)
            guard isValid(text) else { return nil }
            clean.append(text)
        }
        return clean.sorted { precedes(Bytes($0.utf8), Bytes($1.utf8)) }
    }

    private static func trimmed(_ text: String) -> String {
        let bytes = Bytes(text.utf8)
        guard let first = bytes.firstIndex(where: { $0 > 0x20 }), let last = bytes.lastIndex(where: { $0 > 0x20 })
        else { return "" }
        return String(decoding: bytes[first...last], as: UTF8.self)
    }

    private static func isValid(_ url: String) -> Bool {
        let bytes = Array(url.utf8)
        guard let colon = bytes.firstIndex(of: 0x3a), bytes[colon...].starts(with: "://".utf8) else { return false }
        let rest = bytes[(colon + 3)...]
        switch String(decoding: bytes[..<colon], as: UTF8.self).lowercased() {
        case "http", "https": return isHostAndPort(rest)
        case "unix", "unixs":
            let address = rest.prefix { $0 != 0x2f }
            return !rest.isEmpty && isPlain(rest[address.endIndex...], or: "/:@+") && (isPlain(address) || isHostAndPort(address))
        default: return false
        }
    }

    /// Whether the text is host:port or [address]:port, without a path or query. The port must be a number, but like etcd this
    /// accepts a URL that ends with ":".
    private static func isHostAndPort(_ text: ArraySlice<UInt8>) -> Bool {
        guard let colon = text.lastIndex(of: 0x3a), text[(colon + 1)...].allSatisfy({ (0x30...0x39).contains($0) }) else { return false }
        let host = text[..<colon]
        guard host.first == 0x5b, host.last == 0x5d else { return isPlain(host) }

        let address = host.dropFirst().dropLast().prefix { $0 != 0x25 }
        let zone = host[address.endIndex...].dropLast()
        guard zone.isEmpty || zone.count > 3 && zone.starts(with: "%25".utf8) && isPlain(zone.dropFirst()) else { return false }
        return isIPv6(String(decoding: address, as: UTF8.self))
    }

    /// Go accepts an embedded IPv4 address only at the very end, and without signs or leading zeros.
    private static func isIPv6(_ address: String) -> Bool {
        guard let colon = address.lastIndex(of: ":"), !address[..<colon].contains("."), HostPort.isIPAddress(address) else { return false }
        let octets = address[colon...].dropFirst().split(separator: ".")
        return octets.count < 2 || octets.allSatisfy { octet in UInt8(octet).map { String($0) == octet } ?? false }
    }

    /// Whether the text has only the characters that RFC 3986 does not reserve, and those in `others`.
    private static func isPlain(_ text: ArraySlice<UInt8>, or others: String = "") -> Bool {
        text.allSatisfy { (0x30...0x39).contains($0) || (0x61...0x7a).contains($0 | 0x20) || ("-._~" + others).utf8.contains($0) }
    }
}
