// The client certificates that a member has seen (`/covey/clients`). CA rotation uses this to find clients that still depend on the old CA.

import AgentProtocol
import JSON

package struct ClientCertificateUsage: Sendable, Equatable {
    package struct Client: Sendable, Equatable {
        /// The distinguished names, as the certificates contain them.
        package var ca: String
        package var subject: String
        package var issuer: String
        /// Seconds since 1970.
        package var notAfter: Int64
        package var address: String
        package var open: Int
        package var last: Int64
        /// Empty and 0 for a member of release 0.1.
        package var serial = ""
        package var notBefore: Int64 = 0
        /// These are a connector's own connections, and not its application's.
        package var isProbe = false

        fileprivate var isOfHost: Bool { hasUnit("host:") }
        fileprivate var isOfOperator: Bool { hasUnit("cluster:") && DistinguishedName.common(subject) == "root" }

        private func hasUnit(_ prefix: String) -> Bool { subject.split(separator: ",").contains { $0.hasPrefix("OU=" + prefix) } }
    }

    /// The member's current time, and the time since which it has recorded all clients, in seconds since 1970.
    package var now: Int64
    package var completeSince: Int64
    package var clients: [Client]
    /// The address from which this request reached the member.
    package var requesterAddress: String

    private let gatewayUsers: [String]

    /// The name in the certificates with which Covey checks a revocation.
    package static let probeName = "covey-revocation-check"

    /// Nil if the JSON is not such a response.
    package init?(_ json: JSONValue) {
        guard let now = json["now"]?.int64, let since = json["completeSince"]?.int64, let all = json["clients"]?.array else { return nil }
        (self.now, completeSince, requesterAddress) = (now.bounded, since.bounded, json["requester"]?.string ?? "")
        gatewayUsers = json["gatewayUsers"]?.array?.compactMap(\.string) ?? []
        clients = all.compactMap { one in
            guard let ca = one["ca"]?.string, let subject = one["subject"]?.string, let address = one["address"]?.string
            else { return nil }
            return Client(
                ca: ca, subject: subject.reported, issuer: one["issuer"]?.string ?? "", notAfter: one["notAfter"]?.int64?.bounded ?? 0,
                address: address.reported, open: Int(clamping: one["open"]?.int64 ?? 0), last: (one["last"]?.int64 ?? now).bounded,
                serial: one["serial"]?.string ?? "", notBefore: one["notBefore"]?.int64?.bounded ?? 0, isProbe: one["isProbe"]?.bool == true
            )
        }
    }

    /// The most recent use of each certificate that is not a host's or root's; nil if the member does not report serial numbers.
    package var summary: AgentPB.SeenClients? {
        guard !clients.contains(where: \.serial.isEmpty) else { return nil }
        var uses: Set<String> = []
        let latest = clients.filter { !$0.isOfHost && !$0.isOfOperator }.sorted { age($0) < age($1) }.filter {
            uses.insert("\($0.serial) \($0.isProbe)").inserted
        }
        let entries = latest.map { client in
            let name = client.subject.contains("CN=") ? DistinguishedName.common(client.subject) : ""
            return AgentPB.SeenClient(
                serial: client.serial, name: name, address: client.address, notBefore: client.notBefore, notAfter: client.notAfter,
                age: client.open > 0 ? 0 : max(1, age(client)), usesGateway: gatewayUsers.contains(name), isProbe: client.isProbe)
        }
        let listed = entries.filter { $0.name != Self.probeName }.prefix(AgentPB.SeenClients.entriesMax)
        return AgentPB.SeenClients(knownSeconds: now - completeSince, entries: Array(listed))
    }

    /// How many seconds ago the client was last connected.
    package func age(_ client: Client) -> Int64 { client.open > 0 ? 0 : max(0, now - client.last) }

    /// External clients that used a certificate from `ca` within the last `quiet` seconds. A member whose records cover a shorter
    /// time is listed itself, because it cannot rule out such clients. `waived`: names and addresses that the operator has chosen to
    /// ignore. `replaced`: the serial numbers whose holders have been seen with a new certificate. `names`: holders by serial number.
    package func clientsDependingOn(
        _ ca: String, of member: String, quiet: Int64, waived: Set<String>, replaced: Set<String> = [], names: [String: String] = [:]
    ) -> [CARotation.Client] {
        var all = clients.filter { client in
            // Ignore the hosts and the caller: they already have new certificates, so their earlier ones do not matter.
            let isRequester = client.address == requesterAddress && DistinguishedName.common(client.subject) == "root" && client.open == 0
            let isOwn = client.isOfHost || isRequester || client.open == 0 && (client.isProbe || replaced.contains(client.serial))
            return DistinguishedName.common(client.ca) == ca && !isOwn && (client.open > 0 || age(client) < quiet)
        }.map { CARotation.Client(name: names[$0.serial] ?? DistinguishedName.common($0.subject), address: $0.address, age: age($0)) }
        if now - completeSince < quiet {
            all.append(
                CARotation.Client(name: "(\(member) has recorded clients for only \(now - completeSince) s)", address: member, age: 0))
        }
        return all.filter { $0.name != Self.probeName && !waived.contains($0.name) && !waived.contains($0.address) }
    }
}

/// Reads names as certificates write them: `O=main,OU=host:kv1,CN=kv1`.
package enum DistinguishedName {
    /// The last common name in the distinguished name, or the whole name when it has none.
    package static func common(_ name: String) -> String {
        let part = name.split(separator: ",").last { $0.hasPrefix("CN=") }
        return part.map { String($0.dropFirst(3)) } ?? name
    }
}
