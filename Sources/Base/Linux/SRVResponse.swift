import CResolver

/// Parses the SRV records (RFC 2782) of a DNS response with the resolver library. The input is untrusted.
package enum SRVResponse {
    package struct Record: Equatable, Sendable {
        package var priority: Int
        package var weight: Int
        package var host: String
        package var port: Int

        package init(priority: Int, weight: Int, host: String, port: Int) {
            self.priority = priority
            self.weight = weight
            self.host = host
            self.port = port
        }
    }

    /// Returns the records by ascending priority, then by descending weight. A response with broken framing has no records; a
    /// single record with an invalid target is skipped.
    package static func records(_ response: [UInt8]) -> [Record] {
        var records: [Record] = []
        // `message` and `resource` point into the buffer, and do not outlive this closure.
        unsafe response.withUnsafeBufferPointer { buffer in
            var message = unsafe ns_msg()
            guard let start = buffer.baseAddress, unsafe ns_initparse(start, Int32(clamping: buffer.count), &message) == 0 else { return }
            var resource = unsafe ns_rr()
            var index: Int32 = 0
            while unsafe ns_parserr(&message, ns_s_an, index, &resource) == 0 {
                index += 1
                // The data consists of priority, weight and port (16 bits each), followed by the target name.
                guard unsafe resource.type == ns_t_srv.rawValue, unsafe resource.rdlength > 6, let data = unsafe resource.rdata else {
                    continue
                }
                var name = [CChar](repeating: 0, count: Int(NS_MAXDNAME))
                guard unsafe dn_expand(start, start + buffer.count, data + 6, &name, NS_MAXDNAME) >= 0 else { continue }
                let host = String(decoding: name.prefix { $0 != 0 }.map { UInt8(truncatingIfNeeded: $0) }, as: UTF8.self)
                let (priority, weight, port) = unsafe (ns_get16(data), ns_get16(data + 2), ns_get16(data + 4))
                records.append(Record(priority: Int(priority), weight: Int(weight), host: host, port: Int(port)))
            }
        }
        return records.sorted { ($0.priority, -$0.weight) < ($1.priority, -$1.weight) }
    }
}
