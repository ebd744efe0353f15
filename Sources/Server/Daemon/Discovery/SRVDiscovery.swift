// --discovery-srv takes the members of a new cluster from DNS: the SRV records of _etcd-server-ssl._tcp and _etcd-server._tcp.
// These records do not name members. The record that leads to one of this member's own advertised URLs gets this member's name, and
// the others are numbered. Ids depend on the URLs alone, so every member arrives at the same cluster.

import CLI
import Linux
import Primitives

struct SRVDiscovery {
    struct Failure: Error, CustomStringConvertible { var description: String }

    /// The result of one DNS query, for the log.
    struct QueryResult: Equatable {
        var service: String
        var scheme: String
        var entries: [String]
        var error: String?
    }

    var domain: String
    var serviceName: String
    var ownName: String
    var ownURLs: [MemberURL]
    /// Looks up the records of a name, or returns why there are none.
    var records: (String) -> Result<[SRVResponse.Record], DNSQuery.LookupError>
    /// Returns the addresses of a host, with ports.
    var resolve: (_ host: String, _ port: String) -> [String]?

    /// Returns the members found in DNS, in the form of --initial-cluster.
    func cluster(_ found: (QueryResult) -> Void) throws(Failure) -> String {
        let suffix = serviceName.isEmpty ? "" : "-" + serviceName
        let own = Set(ownURLs.flatMap { resolve($0.host, $0.port) ?? [] })
        let findings = [("etcd-server-ssl", "https"), ("etcd-server", "http")].map { service, scheme in
            find(service + suffix, scheme, own)
        }
        for finding in findings { found(finding) }
        let entries = findings.flatMap(\.entries)
        guard !entries.isEmpty else { throw Failure(description: findings.compactMap(\.error).joined(separator: "; ")) }
        guard entries.contains(where: { $0.hasPrefix(ownName + "=") }) else {
            throw Failure(description: "cannot find local etcd member \(GoStrconv.quote(ownName)) in SRV records")
        }
        return entries.joined(separator: ",")
    }

    private func find(_ service: String, _ scheme: String, _ own: Set<String>) -> QueryResult {
        var finding = QueryResult(service: service, scheme: scheme, entries: [], error: nil)
        let query = "_\(service)._tcp.\(domain)"
        switch records(query) {
        case .failure(let refusal):
            finding.error = "error querying DNS SRV records for _\(service) lookup \(query): \(refusal.reason)"
        case .success(let records) where records.isEmpty:
            finding.error = "error querying DNS SRV records for _\(service) lookup \(query): no such host"
        case .success(let records):
            var unnamed = 0
            for record in records {
                guard let addresses = resolve(record.host, "\(record.port)") else {
                    finding.error = "lookup \(record.host): no such host"
                    continue
                }
                let url = "\(scheme)://\(HostPort.join(record.host, "\(record.port)"))"
                if addresses.contains(where: own.contains) {
                    // The same address with the other scheme is not this member.
                    guard ownURLs.contains(where: { $0.scheme == scheme }) else {
                        finding.error = "\(url) leads to this member, which is advertised as \(ownURLs[0])"
                        continue
                    }
                    finding.entries.append("\(ownName)=\(url)")
                } else {
                    finding.entries.append("\(unnamed)=\(url)")
                    unnamed += 1
                }
            }
        }
        return finding
    }
}

extension SRVDiscovery {
    /// Uses the system's name servers. Blocks.
    init(_ configuration: ServerConfiguration) {
        self.init(
            domain: configuration.discovery.srvDomain, serviceName: configuration.discovery.srvName,
            ownName: configuration.name, ownURLs: configuration.advertisePeerURLs,
            records: { name in
                do throws(DNSQuery.LookupError) {
                    return .success(SRVResponse.records(try DNSQuery.query(name, type: DNSQuery.srvRecordType)))
                } catch { return .failure(error) }
            },
            resolve: { host, port in
                guard let found = try? SocketAddress.resolve(host: host, port: port), !found.isEmpty else { return nil }
                return found.map(\.description)
            })
    }
}
