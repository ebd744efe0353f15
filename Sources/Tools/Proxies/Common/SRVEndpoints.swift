// Discovers a proxy's endpoints through a domain's SRV records.

import CLI
import Linux

enum SRVEndpoints {
    struct NotFoundError: Error, CustomStringConvertible { var description: String }

    struct Endpoint {
        var isSecure: Bool
        /// `host:port`
        var address: String
        var priority: Int
        var weight: Int
    }

    /// The flags for DNS SRV discovery.
    static let options = [
        Option("discovery-srv", .text, "DNS domain used to bootstrap initial cluster"),
        Option("discovery-srv-name", .text, "service name to query when using DNS discovery"),
        Option("insecure-discovery", .bool, default: "false", "accept insecure SRV records"),
    ]

    /// Looks up the endpoints; nil if --discovery-srv is not set.
    static func find(_ values: OptionValues) throws(NotFoundError) -> [Endpoint]? {
        let domain = values.text("discovery-srv")
        guard !domain.isEmpty else { return nil }
        let suffix = values.text("discovery-srv-name").isEmpty ? "" : "-" + values.text("discovery-srv-name")
        let acceptsCleartext = values.bool("insecure-discovery")
        var found: [Endpoint] = []
        for (service, isSecure) in [("etcd-client-ssl", true), ("etcd-client", false)] where isSecure || acceptsCleartext {
            guard let response = try? DNSQuery.query("_\(service)\(suffix)._tcp.\(domain)", type: DNSQuery.srvRecordType)
            else { continue }
            found += SRVResponse.records(response).map {
                Endpoint(
                    isSecure: isSecure, address: HostPort.join($0.host, "\($0.port)"), priority: $0.priority, weight: $0.weight)
            }
        }
        if found.isEmpty {
            throw NotFoundError(
                description: "no SRV records for etcd clients found in \(domain)"
                    + (acceptsCleartext ? "" : "; records for non-TLS endpoints are used only with --insecure-discovery"))
        }
        return found
    }
}
