// Blocking DNS queries for record types that `getaddrinfo` does not support, such as SRV.

import CLinux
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
}
