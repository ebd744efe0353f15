// Checks that the members that answer form the intended cluster: all report the same members and the same cluster id. For a new
// cluster it also writes, reads and deletes a value through each member, and compares their hashes at the end.

import Inventory
import JSON
import Planner
import Primitives

package struct BootstrapVerifier {
    package struct Failure: Error, Equatable, CustomStringConvertible { package var description: String }

    package struct VerifiedCluster: Sendable, Equatable {
        /// The cluster's id in hexadecimal.
        package var clusterID: String
        /// The members' ids in hexadecimal, by name.
        package var memberIDs: [String: String]
    }

    package let memberHTTP: MemberHTTPClient
    package let hosts: [Inventory.Host]
    package let ledger: Ledger

    package init(memberHTTP: MemberHTTPClient, hosts: [Inventory.Host], ledger: Ledger) {
        self.memberHTTP = memberHTTP
        self.hosts = hosts
        self.ledger = ledger
    }

    package func run(withCanary: Bool) async throws(Failure) -> VerifiedCluster {
        var proven: VerifiedCluster?
        for host in hosts {
            let seen = try await members(host)
            if let proven, proven != seen {
                throw Failure(
                    description:
                        "\(host.name) reports a different cluster ID (\(seen.clusterID)) than the other members (\(proven.clusterID))")
            }
            proven = seen
        }
        guard let proven else { throw Failure(description: "there is no member to query") }
        if !ledger.clusterID.isEmpty && proven.clusterID != ledger.clusterID {
            throw Failure(description: "the members report cluster ID \(proven.clusterID), but the ledger has \(ledger.clusterID)")
        }
        if withCanary {
            var revision: Int64 = 0
            for host in hosts { revision = try await canary(host) }
            try await compareHashes(at: revision)
        }
        return proven
    }

    private func members(_ host: Inventory.Host) async throws(Failure) -> VerifiedCluster {
        let response = try await post(host, "/v3/cluster/member/list", .object([.init("linearizable", .bool(true))]))
        var ids: [String: String] = [:]
        var urls: [String: String] = [:]
        for member in response["members"]?.array ?? [] {
            let name = member["name"]?.string ?? ""
            ids[name] = hexadecimal(member["ID"])
            urls[name] = (member["peerURLs"]?.array ?? []).compactMap(\.string).joined(separator: ",")
        }
        let expected = Dictionary(uniqueKeysWithValues: ledger.members.map { ($0.name, $0.peerURL) })
        guard urls == expected else {
            func shown(_ list: [String: String]) -> String {
                list.sorted { $0.key < $1.key }.map { "\($0.key.isEmpty ? "(not started)" : $0.key)=\($0.value)" }
                    .joined(separator: ",")
            }
            throw Failure(
                description: "\(host.name) lists the members \(shown(urls)), but the ledger has \(shown(expected))")
        }
        return VerifiedCluster(clusterID: hexadecimal(response["header"]?["cluster_id"]), memberIDs: ids)
    }

    /// Writes, reads and deletes a key through this member. Returns the revision afterwards.
    private func canary(_ host: Inventory.Host) async throws(Failure) -> Int64 {
        let key = JSONValue.string(Base64.encode(Array("\0covey/canary/\(host.name)".utf8)))
        let value = JSONValue.string(Base64.encode(Array(ledger.token.utf8)))
        _ = try await post(host, "/v3/kv/put", .object([.init("key", key), .init("value", value)]))
        let read = try await post(host, "/v3/kv/range", .object([.init("key", key)]))
        guard read["kvs"]?.array?.first?["value"] == value else {
            throw Failure(description: "\(host.name) did not return the test key that was just written through it")
        }
        let deleted = try await post(host, "/v3/kv/deleterange", .object([.init("key", key)]))
        guard deleted["deleted"]?.string == "1" else {
            throw Failure(description: "\(host.name) did not delete the test key")
        }
        return Int64(deleted["header"]?["revision"]?.string ?? "") ?? 0
    }

    private func compareHashes(at revision: Int64) async throws(Failure) {
        var first: (name: String, hash: JSONValue?)?
        for host in hosts {
            // This read waits for a majority, so afterwards the member has applied this revision.
            _ = try await post(host, "/v3/kv/range", .object([.init("key", .string(Base64.encode([0])))]))
            let request = JSONValue.object([.init("revision", .string(String(revision)))])
            // Upstream's etcd before 3.5.10 does not know the first path. While nobody else writes, the second one proves the same.
            let known = try? await post(host, "/v3/maintenance/hashkv", request)
            let response = if let known { known } else { try await post(host, "/v3/maintenance/hash", request) }
            let hash = response["hash"]
            if let first, first.hash != hash {
                throw Failure(description: "the data of \(first.name) and \(host.name) differs at revision \(revision)")
            }
            first = first ?? (host.name, hash)
        }
    }

    private func post(_ host: Inventory.Host, _ path: String, _ body: JSONValue) async throws(Failure) -> JSONValue {
        switch await memberHTTP.send(host.address, host.clientPort, path, body, timeoutSeconds: 10) {
        case .failure(let error): throw Failure(description: "\(host.name) \(path): \(error)")
        case .success(let response):
            guard response.status == 200, let json = response.json else {
                throw Failure(
                    description:
                        "\(host.name) \(path): HTTP status \(response.status): "
                        + String(decoding: response.body.prefix(200), as: UTF8.self)
                )
            }
            return json
        }
    }

    private func hexadecimal(_ value: JSONValue?) -> String {
        guard let number = value?.string.flatMap({ UInt64($0) }) ?? value?.uint64 else { return "" }
        let text = String(number, radix: 16)
        return String(repeating: "0", count: 16 - text.count) + text
    }
}
