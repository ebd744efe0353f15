// Finds endpoints in DNS: `--discovery-srv example.com` looks up the SRV records _etcd-client-ssl._tcp and _etcd-client._tcp.

import EtcdToolSupport
import Linux
import Primitives

enum SRVEndpointDiscovery {
    /// `name`: added to the name of the service, as in `_etcd-client-blue`. Records of cleartext services are used only on request.
    static func endpoints(domain: String, name: String, takesInsecure: Bool) throws(ToolError) -> [String] {
        let suffix = name.isEmpty ? "" : "-" + name
        var endpoints: [String] = []
        var refusals: [String] = []
        for (service, scheme) in [("etcd-client-ssl", "https"), ("etcd-client", "http")] {
            if scheme == "http" && !takesInsecure { continue }
            let query = "_\(service)\(suffix)._tcp.\(domain)"
            do throws(DNSQuery.LookupError) {
                let response = try DNSQuery.query(query, type: DNSQuery.srvRecordType)
                endpoints += SRVResponse.records(response).map { "\(scheme)://\(HostAndPort.join($0.host, $0.port))" }
            } catch {
                refusals.append("lookup \(query): \(error.reason)")
            }
        }
        guard !endpoints.isEmpty else {
            throw ToolError(.badArguments, "error querying DNS SRV records for _etcd-client: \(refusals.joined(separator: " and "))")
        }
        return endpoints
    }
}

private enum HostAndPort {
    static func join(_ host: String, _ port: Int) -> String { host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)" }
}
