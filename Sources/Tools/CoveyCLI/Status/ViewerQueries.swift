// Responds to the console's queries with the credentials of the person who runs `covey ui`. Agents do not import this code.

import AgentProtocol
import Backup
import BackupModel
import CLI
import Console
import CoveyClient
import Crypto
import IO
import Inventory
import JSON
import Operations
import Primitives
import Protobuf
import Rules

struct ViewerQueries: Sendable {
    private static let rowsMax = 50

    let observer: ClusterObserver
    let memberHTTP: MemberHTTPClient
    let values: OptionValues
    /// Takes precedence over the name in the client certificate.
    let login: ClientConfiguration.Credentials?

    func respond(to query: ConsoleQuery) async throws -> JSONValue {
        switch query {
        case .keys(let prefix, let from): try await browse { try await $0.list(prefix: prefix, from: from) }
        case .history(let key): try await browse { try await $0.history(key) }
        case .value(let key, let revision): try await browse { try await $0.value(key, revision: revision) }
        // The read comes first, because agents do not check permissions on keys.
        case .writer(let key): try await browse { try await writer(of: key, revision: try await $0.get(key).modRevision) }
        case .leases(let offset): try await browse { try await $0.leases(offset: offset) }
        case .lease(let id): try await browse { try await $0.keys(ofLease: id) }
        case .clients: try await clients()
        case .backups: try await runBlocking { Result { try backups() } }.get()
        }
    }

    /// Each query has its own client, which uses the current certificate files.
    private func browse(_ body: (KeyBrowser) async throws -> JSONValue) async throws -> JSONValue {
        let credentials = observer.credentials
        var configuration = ClientConfiguration(endpoints: observer.endpoints)
        configuration.tls = credentials.tls
        configuration.credentials = login
        configuration.receiveBytesMax = KeyBrowser.responseBytesMax
        let certificate = credentials.isPlaintext ? nil : try Certificate.load(credentials.certificate).first
        let client = try Client(configuration)
        defer { client.close() }
        return try await body(KeyBrowser(client, user: login?.user ?? certificate?.commonName ?? ""))
    }

    private func writer(of key: [UInt8], revision: Int64) async throws -> JSONValue {
        guard let agents = try observer.reader()?.agents else {
            throw OperationError(text: "searching the access logs needs an operator certificate")
        }
        let query = AgentPB.FindChangeRequest(revision: revision, key: key)
        let results = await agents.hosts.concurrentMap { host -> AccessLogResult in
            do throws(OperationError) {
                return AccessLogResult(try await agents.document(RPC.Agent.findChange, query, of: host, seconds: 30, policy: .probe))
            } catch { return AccessLogResult(problem: error.text) }
        }
        guard let line = results.compactMap(\.line).first else {
            let failures = zip(agents.hosts, results).compactMap { host, result in result.failure.map { "; \(host): \($0)" } }
            throw OperationError(text: "no access log has this change (spec.server.accessLog enables them)" + failures.joined())
        }
        // The line also names the other keys of a transaction, which the viewer may not be allowed to read.
        return .object((line.members ?? []).filter { ["ts", "call", "user", "certificate", "from", "revision"].contains($0.name) })
    }

    private func clients() async throws -> JSONValue {
        let hosts = observer.file.inventory.hosts
        func sample() async -> [JSONValue?] {
            await hosts.concurrentMap { host -> JSONValue? in
                guard case .success(let page) = await memberHTTP.send(host.address, host.clientPort, TopClients.path), page.status == 200
                else { return nil }
                return page.json
            }
        }
        // A member reports the load since the previous request.
        guard await sample().contains(where: { $0 != nil }) else {
            throw OperationError(text: "no member reports its clients; that needs Covey members, and a client certificate for root")
        }
        try await Task.sleep(for: .seconds(2))
        var (top, members) = (TopClients(), [JSONValue]())
        for case (let host, let page?) in zip(hosts, await sample()) {
            top.add(page)
            members.append(.string(host.name))
        }
        let clients = top.busiest(Self.rowsMax).map { client -> JSONValue in
            .object([
                .init("name", .string(client.name)), .init("address", .string(client.host)),
                .init("connections", .number(client.connections)), .init("calls", .number("\(client.calls)")),
                .init("received", .number("\(client.receivedBytes)")), .init("sent", .number("\(client.sentBytes)")),
            ])
        }
        return .object([.init("members", .array(members)), .init("clients", .array(clients))])
    }

    /// Lists the targets as `covey backup ls` does. It blocks.
    private func backups() throws -> JSONValue {
        guard observer.file.inventory.backup != nil else { throw OperationError(text: "no backups are configured (spec.backup)") }
        let origin = try BackupSource(values, observer.file)
        let catalog = try origin.catalog()
        var (periods, backups, problems) = ([JSONValue](), [JSONValue](), catalog.failures)
        if let missing = origin.missingTimeline(catalog) { problems.append(missing) }
        for source in catalog.sources {
            let target = JSONValue.Member("target", .string(source.name))
            problems += (source.listing.damage + Set(source.listing.rejected.map(\.reason)).sorted()).map { "\(source.name): \($0)" }
            for timeline in catalog.history.entries.map(\.timeline) {
                for period in source.listing.periods(of: timeline) {
                    let (from, to) = (period.from.moment.seconds + 1, period.to.moment.seconds)
                    periods.append(
                        .object([
                            target, .init("timeline", .string(timeline.short)), .init("from", .number(min(from, to))),
                            .init("to", .number(to)), .init("revisions", .string("\(period.from.revision) to \(period.to.revision)")),
                        ]))
                }
            }
            for manifest in source.listing.manifests.sorted(by: { $0.taken.seconds < $1.taken.seconds }).suffix(Self.rowsMax) {
                backups.append(
                    .object([
                        target, .init("name", .string(manifest.name.short)), .init("time", .number(manifest.taken.seconds)),
                        .init("bytes", .number(manifest.stored.bytes)), .init("state", .string(manifest.state.label)),
                    ]))
            }
        }
        return .object([
            .init("periods", .array(periods)), .init("backups", .array(backups)),
            .init("problems", .array(problems.prefix(Self.rowsMax).map { .string($0) })),
        ])
    }
}
