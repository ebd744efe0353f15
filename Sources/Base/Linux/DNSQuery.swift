// Blocking DNS queries for what `getaddrinfo` does not return: SRV records, and addresses that /etc/hosts overrides.

import CLinux
import CResolver
import Glibc

package enum DNSQuery {
    package static let srvRecordType: Int32 = 33

    package struct LookupError: Error, Sendable {
        package var reason: String
        package init(reason: String) { self.reason = reason }
    }

    /// Returns the raw DNS response.
    package static func query(_ name: String, type: Int32) throws(LookupError) -> [UInt8] {
        var response = [UInt8](repeating: 0, count: 65536)
        let count = unsafe response.withUnsafeMutableBytes { unsafe covey_resolve(name, type, $0.baseAddress!, Int32($0.count)) }
        guard count >= 0 else { throw LookupError(reason: "no such host") }
        return Array(response.prefix(Int(count)))
    }

    /// The A and AAAA records of a name; empty if there is no response.
    static func addresses(of name: String) -> [SocketAddress] {
        [(type: ns_t_a, family: AF_INET, length: 4), (ns_t_aaaa, AF_INET6, 16)].flatMap { type, family, length -> [SocketAddress] in
            guard let response = try? query(name, type: Int32(type.rawValue)) else { return [] }
            var found: [SocketAddress] = []
            // `message` and `resource` point into the buffer, and do not outlive this closure.
            unsafe response.withUnsafeBufferPointer { buffer in
                var message = unsafe ns_msg()
                var resource = unsafe ns_rr()
                guard unsafe ns_initparse(buffer.baseAddress, Int32(buffer.count), &message) == 0 else { return }
                var index: Int32 = 0
                while unsafe ns_parserr(&message, ns_s_an, index, &resource) == 0 {
                    index += 1
                    guard unsafe resource.type == type.rawValue, unsafe resource.rdlength == length else { continue }
                    var text = [CChar](repeating: 0, count: Int(INET6_ADDRSTRLEN))
                    guard unsafe inet_ntop(family, resource.rdata, &text, socklen_t(INET6_ADDRSTRLEN)) != nil else { continue }
                    let host = String(decoding: text.prefix { $0 != 0 }.map { UInt8(truncatingIfNeeded: $0) }, as: UTF8.self)
                    if let address = SocketAddress.literal(host: host, port: "0") { found.append(address) }
                }
            }
            return found
        }
    }
}
