// The output of `covey top`: the cluster's health, one row per member, and the busiest key prefixes and clients if available.

import CLI
import JSON
import Primitives

package struct TopTable: Sendable {
    package var report: ClusterReport
    package var rates: [String: MemberRates]
    /// Changes per second by prefix, the busiest first; nil if they are not being counted.
    package var prefixes: [(prefix: String, rate: Double)]?

    /// The prefixes that grew most in the last hour, in descending order.
    package var busy: [TopPrefix] = []
    /// Why `busy` is empty.
    package var busyNotice: String?
    /// The clients, busiest first.
    package var clients: [TopClients.Client]

    package init(
        report: ClusterReport, rates: [String: MemberRates], prefixes: [(prefix: String, rate: Double)]? = nil,
        clients: [TopClients.Client] = []
    ) {
        self.clients = clients
        self.report = report
        self.rates = rates
        self.prefixes = prefixes
    }

    package var text: String {
        var table = [
            [
                "HOST", "ROLE", "STATE", "WRITES/S", "READS/S", "WRITE99", "FSYNC99", "SLOW/S", "CPU", "MEMORY", "IN-USE", "KEYS",
                "WATCHERS", "LAG",
            ]
        ]
        for row in report.rows where row.isMember {
            var cells = [row.host.name, row.role, row.state]
            if let memberRates = rates[row.host.name] {
                cells += [
                    Self.rate(memberRates.writes), Self.rate(memberRates.reads), Self.time(memberRates.writeTime),
                    Self.time(memberRates.syncTime),
                ]
                cells += [
                    Self.rate(memberRates.slowRequests), "\(Self.whole(memberRates.processorShare * 100))%",
                    Self.size(memberRates.memoryBytes),
                ]
                cells += [Self.size(memberRates.storeBytes), String(Int64(memberRates.keys)), String(Int64(memberRates.watchers))]
            } else {
                cells += [String](repeating: "-", count: 10)
            }
            cells.append(row.role == "leader" ? "-" : row.lag.map { String($0) } ?? "-")
            table.append(cells)
        }
        var out = report.heading + "\n" + TextTable.text(table)
        if !busy.isEmpty {
            let rows = busy.prefix(Self.busyShown).map { [Self.size($0.writtenBytes), Self.growth($0.growthBytes), $0.name] }
            out += "\n" + TextTable.text([["WRITTEN/H", "GROWTH/H", "PREFIX"]] + rows)
        }
        if let busyNotice { out += "\n\(busyNotice)\n" }
        if let prefixes {
            out += "\n" + TextTable.text([["CHANGES/S", "PREFIX"]] + prefixes.map { [Self.rate($0.rate), $0.prefix] })
            if prefixes.isEmpty { out += "nothing has changed\n" }
        }
        if !clients.isEmpty {
            let rows = clients.map { client in
                [
                    Self.rate(client.calls), Self.size(client.receivedBytes), Self.size(client.sentBytes), String(client.connections),
                    client.host, client.name.isEmpty ? "-" : client.name,
                ]
            }
            out += "\n" + TextTable.text([["CALLS/S", "IN/S", "OUT/S", "CONNECTIONS", "FROM", "CERTIFICATE"]] + rows)
        }
        return out
    }

    package var json: JSONValue {
        func number(_ value: Double?) -> JSONValue { value.map { .number("\((max(0, $0) * 1e6).rounded() / 1e6)") } ?? .null }
        var members: [JSONValue.Member] = [
            .init("schemaVersion", .number(1)), .init("cluster", .string(report.name)), .init("level", .string(report.level.name)),
            .init(
                "members",
                .array(
                    report.rows.filter(\.isMember).map { row in
                        let memberRates = rates[row.host.name]
                        return .object([
                            .init("name", .string(row.host.name)), .init("role", .string(row.role)), .init("state", .string(row.state)),
                            .init("writesPerSecond", number(memberRates?.writes)), .init("readsPerSecond", number(memberRates?.reads)),
                            .init("writeP99Seconds", number(memberRates?.writeTime)),
                            .init("fsyncP99Seconds", number(memberRates?.syncTime)),
                            .init("slowRequestsPerSecond", number(memberRates?.slowRequests)),
                            .init("processorShare", number(memberRates?.processorShare)),
                            .init("memoryBytes", number(memberRates?.memoryBytes)), .init("storeBytes", number(memberRates?.storeBytes)),
                            .init("keys", number(memberRates?.keys)), .init("watchers", number(memberRates?.watchers)),
                            .init("lag", row.lag.map { .number($0) } ?? .null),
                        ])
                    })),
        ]
        let busy = clients.map { client in
            JSONValue.object([
                .init("address", .string(client.host)), .init("certificate", .string(client.name)),
                .init("connections", .number(client.connections)), .init("callsPerSecond", number(client.calls)),
                .init("receivedBytesPerSecond", number(client.receivedBytes)), .init("sentBytesPerSecond", number(client.sentBytes)),
            ])
        }
        members.append(.init("clients", .array(busy)))
        members.append(.init("busyPrefixes", .array(self.busy.map(\.json))))
        if let busyNotice { members.append(.init("busyPrefixesNotice", .string(busyNotice))) }
        if let prefixes {
            let all = prefixes.map { JSONValue.object([.init("prefix", .string($0.prefix)), .init("changesPerSecond", number($0.rate))]) }
            members.append(.init("prefixes", .array(all)))
        }
        return .object(members)
    }

    private static func rate(_ value: Double) -> String {
        value >= 10 || value < 0.05 ? String(whole(value)) : "\((value * 10).rounded() / 10)"
    }

    private static func time(_ seconds: Double?) -> String {
        guard let seconds else { return "-" }
        let milliseconds = seconds * 1000
        return milliseconds < 10 ? "\((milliseconds * 10).rounded() / 10) ms" : "\(whole(milliseconds)) ms"
    }

    private static let busyShown = 10

    private static func growth(_ bytes: Double) -> String { bytes == 0 ? "-" : (bytes < 0 ? "-" : "+") + size(abs(bytes)) }

    private static func size(_ bytes: Double) -> String { ByteSizeFormatter.format(UInt64(whole(bytes))) }

    /// Rounds a number that a member reported, which may be negative, huge or NaN.
    private static func whole(_ value: Double) -> Int64 { value > 0 ? Int64(min(value, 1e18).rounded()) : 0 }
}
