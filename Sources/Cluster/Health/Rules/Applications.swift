// Compares what applications were given, and which of them the members see, with an inventory (ADR 55). For the one in effect the result is
// a list of symptoms, and for a plan's target a list of losses.

import Advice
import AgentProtocol
import Inventory

package struct Applications {
    private typealias Credential = AgentPB.IssuedCertificate

    private static let day: Int64 = 86_400
    /// A connector that runs reaches every member within this many seconds.
    private static let connectorTimeMax: Int64 = 30
    /// A probe whose connection was closed has a new one within this many seconds.
    private static let reconnectionTimeMax: Int64 = 4
    package static let adviceToOpenPorts = "Let its host reach the ports of all cluster hosts: docs/how-to/ports-and-firewall.md"
    private static let adviceToDeclare = "List it in spec.applications, and give it its credential: docs/how-to/applications.md"

    private let record: ClusterRecord
    private let view: ClusterView
    /// Seconds since 1970.
    private let now: Int64
    /// By member, for the healthy ones that report their clients.
    private let reports: [String: AgentPB.SeenClients]
    private var inventory: Inventory { record.inventory.inventory }

    /// Nil before the bootstrap.
    package init?(_ view: ClusterView, now: Int64) {
        guard let record = view.record?.content, record.activeMembership != nil else { return nil }
        self.record = record
        self.view = view
        self.now = now
        // Only `covey kubeadm` probes with a copy, before the application has it.
        let copies = Set(record.credentials.filter(\.connector.isEmpty).map(\.serial))
        reports = view.members.compactMapValues { $0.isHealthy ? $0.clients?.withoutProbes(of: copies) : nil }
    }

    /// The roles and users in the store; nil if no member has reported them.
    package var access: AgentPB.Access? {
        view.leader.flatMap { view.members[$0]?.access } ?? view.members.sorted { $0.key < $1.key }.compactMap(\.value.access).first
    }

    /// Whether any member reports its clients. etcd does not.
    package var seesClients: Bool { !reports.isEmpty }

    package func needsAccessChanges(for target: Inventory) -> Bool {
        let wanted = AgentPB.Access(of: record, under: target)
        return access.map { !$0.changes(to: wanted).isEmpty } ?? (wanted != AgentPB.Access(of: record, under: inventory))
    }

    /// Whether a client may lose access if the store's users and roles are made to match `target`.
    package func reducesAccess(under target: Inventory) -> Bool {
        guard target.enablesAuthentication || view.members.values.contains(where: \.mayUseAuthentication) else { return false }
        return access?.changes(to: AgentPB.Access(of: record, under: target)).contains(where: \.reducesAccess) ?? true
    }

    // MARK: What was handed out, and what is seen

    private var valid: [Credential] { record.credentials.filter { $0.notAfter > now } }

    private var seen: [AgentPB.SeenClient] { reports.sorted { $0.key < $1.key }.flatMap(\.value.entries) }

    /// Those of the last day that the record does not know. With external certificates, root may be an agent or an operator.
    private var unlisted: [AgentPB.SeenClient] {
        let known = Set((record.issued + record.revoked).map(\.serial))
        let ofHosts = Set(view.agents.values.flatMap(\.certificates).map(\.serial))
        let isExternal = inventory.clientCA.externalDirectory != nil
        return seen.filter { client in
            // Patroni often borrows the certificate of the member on its host. An agent never uses the gateway.
            let isAgent = isExternal && client.name == "root" || ofHosts.contains(client.serial) && !client.usesGateway
            return client.age < Self.day && !isAgent && !known.contains(client.serial)
        }
    }

    /// Their names. Without reports there may be any, and a member forgets its clients when it restarts.
    private var unlistedNames: [String] {
        guard seesClients else { return ["any clients with certificates of your own"] }
        let isComplete = inventory.voters.allSatisfy { reports[$0.name]?.knownSeconds ?? 0 >= Self.day }
        return unlisted.map(\.label) + (isComplete ? [] : ["any clients with certificates of your own that no member has seen yet"])
    }

    /// The newest credential of each application that the inventory does not list, and whose user therefore is only in the store.
    private var unmanaged: [Credential] {
        newest.filter { one in one.notAfter > now && !inventory.applications.contains { $0.name == one.application } }
    }

    /// False if members have reported their client CAs, and none has this one.
    private func isTrusted(_ ca: String) -> Bool {
        let bundles = VoterBundles(.client, view).digests.values
        return bundles.isEmpty || bundles.contains { $0.contains(ca) }
    }

    package func hasSeen(_ serial: String) -> Bool { seen.contains { $0.serial == serial } }

    /// Whether the application has loaded this credential, or does so for its next connection. A connector's own use shows only that the
    /// files are in place, which is enough for the kinds that read them again.
    private func hasAdopted(_ credential: AgentPB.IssuedCertificate) -> Bool {
        seen.contains { $0.serial == credential.serial && (!$0.isProbe || rereadsFiles(credential)) }
    }

    /// Without reports, nothing shows that a copy was installed, or that a connector's application has read its new files.
    package func canSwitch(to credential: AgentPB.IssuedCertificate) -> Bool {
        seesClients ? hasAdopted(credential) : !credential.connector.isEmpty && rereadsFiles(credential)
    }

    package func rereadsFiles(_ credential: AgentPB.IssuedCertificate) -> Bool {
        inventory.applications.contains { $0.name == credential.application && $0.kind != .generic }
    }

    private func isConnected(_ connector: Application.Connector) -> Bool { !members(reachedBy: connector).isEmpty }

    /// A connector probes every member, so one that does not see it is out of its reach. An application's connections do not count,
    /// because they may stay open for minutes after their route is gone.
    private func members(reachedBy connector: Application.Connector, within seconds: Int64 = connectorTimeMax) -> Set<String> {
        let serials = valid.filter { $0.connector == connector.entry.id }.map(\.serial)
        return Set(reports.filter { $1.entries.contains { $0.isProbe && $0.age < seconds && serials.contains($0.serial) } }.keys)
    }

    /// Those that have run for long enough to have seen every connector that can reach them.
    private var settledMembers: Set<String> { Set(reports.filter { $1.knownSeconds >= Self.connectorTimeMax }.keys) }

    private func connectors(where isIncluded: (Application.Connector) -> Bool) -> [String] {
        inventory.applications.flatMap { application in
            application.connectors.filter(isIncluded).map { "\(application.name) on \($0.name)" }
        }
    }

    /// Those that run and should report their clients, but have not. Any connector may be among these clients.
    private var silentMembers: Set<String> {
        guard inventory.engine == .covey else { return [] }
        // Of a member without its agent, only its peers may know.
        let connected = Set(view.members.values.flatMap { $0.peers ?? [] })
        let running = (record.activeMembership?.voters ?? []).filter {
            view.members[$0.name]?.isReachable == true || connected.contains($0.memberID)
        }
        return Set(running.map(\.name)).subtracting(reports.keys)
    }

    private func isCertified(_ connector: Application.Connector) -> Bool { valid.contains { $0.connector == connector.entry.id } }

    /// The connectors that may reach some of these members, and are not known to reach another.
    package func connectors(reachingOnly hosts: Set<String>) -> [String] {
        connectors { one in
            let reached = members(reachedBy: one, within: Self.reconnectionTimeMax)
            return reached.isEmpty ? isCertified(one) && !silentMembers.isDisjoint(with: hosts) : reached.isSubset(of: hosts)
        }
    }

    /// The connectors that the living members had lost before `host` died, this long ago, and that may therefore have depended on it.
    /// One that ran on that host has died with it.
    package func connectors(missingForMoreThan absence: Duration, besides host: String) -> [String] {
        guard inventory.engine == .covey else { return [] }
        let seconds = absence.components.seconds + 2 * Self.connectorTimeMax
        return connectors { $0.name != host && isCertified($0) && members(reachedBy: $0, within: seconds).isEmpty }
    }

    /// The application, and the host if it has a connector.
    package func holder(of credential: AgentPB.IssuedCertificate) -> String {
        let connectors = (inventory.applications + record.target.inventory.applications).flatMap(\.connectors)
        let host = connectors.first { $0.entry.id == credential.connector }?.name
        return (credential.application ?? credential.owner) + (host.map { " on \($0)" } ?? "")
    }

    /// For each application that is configured by hand, the endpoints of the copy that knows the fewest of `members`. Any valid
    /// credential may be on some host, with the endpoints that came with it.
    private func endpoints(among members: [String], where isIncluded: ([String]) -> Bool = { _ in true })
        -> [(application: String, urls: [String])]
    {
        let copies = valid.filter { !$0.endpoints.isEmpty && isIncluded($0.endpoints) }.map { ($0.application ?? "", $0.endpoints) }
        let worst = Dictionary(copies) { $0.count(where: members.contains) < $1.count(where: members.contains) ? $0 : $1 }
        return worst.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
    }

    /// Those whose certificates were issued by an earlier release, or while the cluster was unreachable.
    private var withUnknownEndpoints: [String] {
        Set(valid.filter { $0.connector.isEmpty && $0.endpoints.isEmpty }.compactMap(\.application)).sorted()
    }

    /// Advice for an application that may have moved to its connectors.
    private func unusedCopies(of name: String) -> String {
        guard record.credentials.contains(where: { $0.application == name && !$0.connector.isEmpty }) else { return "" }
        return "\n    If it now uses only its connectors, revoke its copied certificates: \(Remedy.revokeCertificate(application: name))"
    }

    /// The applications that know `host`, but no other voter except those that are `missing`. Unrecorded endpoints may be any.
    package func dependingOn(_ host: String, missing: [String]) -> [String] {
        let others = inventory.voters.filter { !missing.contains($0.name) && $0.name != host }.map(\.clientURL)
        let own = inventory.hosts.first { $0.name == host }?.clientURL ?? ""
        return endpoints(among: others) { $0.contains(own) && !$0.contains(where: others.contains) }.map(\.application)
            + withUnknownEndpoints
    }

    // MARK: Losses

    /// What applications lose if `target` is put into effect. Connectors follow a change only while old and new members run together.
    package func losses(under target: Inventory, isGradual: Bool = true) -> [Loss] {
        let certificates = externalCA(target) + lostNames(target)
        return Self.losses(removals(target) + lostEndpoints(target, isGradual: isGradual) + refusals(target) + certificates)
    }

    /// One for each name, with all its reasons: a user confirms a loss whose conditions they have checked.
    private static func losses(_ reasons: Reasons) -> [Loss] {
        var names: Set<String> = []
        return reasons.map(\.name).filter { names.insert($0).inserted }.map { name in
            var texts: Set<String> = []
            let own = reasons.filter { $0.name == name && texts.insert($0.text).inserted }
            return .application(name, own.map(\.text).joined(separator: "\n    ALSO: "))
        }
    }

    /// What applications lose while a voter does not serve. `period` says for how long.
    package func losses(without host: String, _ period: String) -> [Loss] {
        guard inventory.voters.contains(where: { $0.name == host }), !record.drained.contains(host) else { return [] }
        let known = (dependingOn(host, missing: record.drained) + connectors(reachingOnly: [host])).map { name in
            guard withUnknownEndpoints.contains(name) else { return (name, "\(host) is its only endpoint, and does not serve \(period)") }
            let advice = "Compare its configuration with: \(Remedy.printEndpoints(application: name))"
            return (name, "if \(host) is its only endpoint, which does not serve \(period). Its endpoints were not recorded. \(advice)")
        }
        let elsewhere = Set(reports.filter { $0.key != host }.flatMap(\.value.entries).filter { $0.age < Self.day }.map(\.serial))
        let text = "if \(host) is its only endpoint, which does not serve \(period). No other member has seen it"
        return Self.losses(known + unlisted.filter { !elsewhere.contains($0.serial) }.map { ($0.label, text) })
    }

    private typealias Reasons = [(name: String, text: String)]

    private func removals(_ target: Inventory) -> Reasons {
        var found: Reasons = []
        for application in inventory.applications {
            guard let successor = target.applications.first(where: { $0.name == application.name }) else {
                let text = "the inventory no longer has it, so its credentials are revoked and its users deleted"
                let isOpen = !view.members.values.contains(where: \.isAuthenticationEnabled)
                let isKnown = view.members.values.contains { $0.isHealthy && !$0.isAuthenticationUnknown }
                let state = isKnown ? "Authentication is off, so" : "If authentication is off,"
                let limit = ". \(state) it KEEPS its access if it needs no certificate, or has one that is not from Covey"
                found.append((application.name, text + (isOpen ? limit : "")))
                continue
            }
            if application.kind == .kubernetes, successor.kind != .kubernetes {
                found.append((application.name, "it can no longer compact"))
            }
            guard case let prefixes = application.prefixes(lostIn: successor), !prefixes.isEmpty else { continue }
            found.append((application.name, "it loses access to \(prefixes.joined(separator: ", "))"))
        }
        let others = Credential.ended(in: record, by: target).filter { ended in !found.contains { $0.name == ended.application } }
        return found + others.map { (holder(of: $0), "the inventory no longer has it, so its credential is revoked") }
    }

    private func lostEndpoints(_ target: Inventory, isGradual: Bool) -> Reasons {
        let before = inventory.voters.map(\.clientURL)
        let after = target.voters.map(\.clientURL)
        guard !before.allSatisfy(after.contains) else { return [] }
        let cutOff = endpoints(among: after) { $0.contains(where: before.contains) && !$0.contains(where: after.contains) }
        var found: Reasons = cutOff.map {
            let advice = "First add \(after.joined(separator: ",")) to its configuration, RESTART it, and afterwards run"
            let text = "none of its endpoints stays a member. \(advice): \(Remedy.printEndpoints(application: $0.application))"
            return ($0.application, text + unusedCopies(of: $0.application))
        }
        for name in withUnknownEndpoints {
            let advice = "Give it \(after.joined(separator: ",")), RESTART it, and then run: \(Remedy.printEndpoints(application: name))"
            found.append((name, "unless it has the endpoint of a member that stays. Its endpoints were not recorded. \(advice)"))
        }
        for application in inventory.applications where !before.contains(where: after.contains) {
            for connector in application.connectors where !isGradual || !isConnected(connector) {
                let state = !isGradual ? "cannot learn of the new members" : seesClients ? "is not connected" : "may not be running"
                let again = Remedy.connect(application: application.name)
                found.append(("\(application.name) on \(connector.name)", "its connector \(state). Afterwards, run there: \(again)"))
            }
        }
        let leaving = Set(inventory.voters.filter { !after.contains($0.clientURL) }.map(\.name))
        if !settledMembers.union(silentMembers).isSubset(of: leaving) {
            let text = "no member that stays reports its connector. \(Self.adviceToOpenPorts)"
            found += connectors(reachingOnly: leaving).map { ($0, text) }
        }
        // A connection to a member that stays proves nothing, because a client like Patroni discovers members and forgets them again.
        let text =
            "unless it has loaded the endpoint of a member that stays. Check that it was STARTED with: \(after.joined(separator: ","))"
        found += unlisted.map { ($0.label, text) }
        return found
    }

    /// The members take the files in a new directory at once, and this machine cannot see which CAs they contain.
    /// In the other direction, any CA of the external bundle may have issued the present certificates.
    private func externalCA(_ target: Inventory) -> Reasons {
        if inventory.clientCA.externalDirectory != nil, let path = target.clientCA.files?.certificate {
            let text = "it issues the servers' certificates from now on. If that is new, add it to their CA files and RESTART them first"
            return [("clients that do not trust the first CA in \(path), or a root to which that file has the whole chain", text)]
        }
        guard let directory = target.clientCA.externalDirectory, directory != inventory.clientCA.externalDirectory else { return [] }
        let text =
            "unless \(directory)/client-ca.crt has its CA, and it was RESTARTED with the CA of the new server certificates"
        return (valid.map(holder) + unlistedNames).map { ($0, text) }
    }

    /// An extra name that all voters have is a load balancer's, so a new voter needs it too.
    private var sharedNames: [String] {
        let names = inventory.voters.map { inventory.extraNames[$0.name] ?? [] }
        return (names.first ?? []).filter { name in names.allSatisfy { $0.contains(name) } }
    }

    private var sparesWithoutSharedNames: [Symptom] {
        guard inventory.maintenance.replacesMembers else { return [] }
        return inventory.hosts.filter { $0.role == .spare }.compactMap { spare in
            guard let name = sharedNames.first(where: { inventory.extraNames[spare.name]?.contains($0) != true }) else { return nil }
            let text = "if \(spare.name) replaces a member, clients that connect to \(name) reject it. List that in spec.tls.leaf.extraSANs"
            return Symptom(.applicationEndpoints, on: spare.name, .healthy, text, [.apply])
        }
    }

    /// Nothing shows which name a client verifies.
    private func lostNames(_ target: Inventory) -> Reasons {
        func names(_ host: Inventory.Host) -> [String] {
            let replaced = target.clientCA.externalDirectory == nil ? view.agents[host.name]?.certificates ?? [] : []
            return (inventory.extraNames[host.name] ?? []) + replaced.flatMap(\.otherNames)
        }
        return target.voters.flatMap { host in
            let needed = inventory.voters.first { $0.name == host.name }.map(names) ?? sharedNames
            let text =
                "the certificate of \(host.name) will lack that name. List what clients use, for each host, in spec.tls.leaf.extraSANs"
            return needed.filter { $0 != host.address && target.extraNames[host.name]?.contains($0) != true }.map {
                ("clients that connect to \($0)", text)
            }
        }
    }

    /// Who is refused because authentication is enabled, or because their user is deleted.
    private func refusals(_ target: Inventory) -> Reasons {
        let healthy = view.members.values.filter { $0.isHealthy && $0.facts?.isLearner == false }
        let isEnabling = target.enablesAuthentication && healthy.mayLackAuthentication
        let wanted = AgentPB.Access(of: record, under: target)
        var users = Set((access?.users ?? []).filter { !$0.roles.isEmpty }.map(\.name) + wanted.users.map(\.name) + ["root"])
        var deleted: Set<String> = []
        for case .deleteUser(let name) in access?.changes(to: wanted) ?? [] { deleted.insert(name) }
        users.subtract(deleted)
        let guide = "docs/how-to/applications.md#enable-authentication"
        let order = "First list it in spec.applications, apply that WITHOUT enabling authentication, and give it its credential: \(guide)"
        let declare = isEnabling ? order : Self.adviceToDeclare
        let gateway = "it uses the JSON gateway, which then refuses a certificate with a common name, and so needs `kind: patroni`"
        var found: Reasons = []
        // The reason of a holder's newest credential comes first.
        for credential in valid.reversed() where !Credential.ended(in: record, by: target).contains(credential) {
            let later = valid.drop { $0 != credential }.dropFirst()
            let successors = later.filter { $0.owner == credential.owner && $0.notBefore >= credential.notBefore }
            let use = seen.filter { $0.serial == credential.serial }.min { $0.age < $1.age }
            let isInUse = use?.age ?? Self.day < Self.day || !successors.contains { hasSeen($0.serial) }
            guard isInUse, isEnabling || deleted.contains(credential.user) else { continue }
            let name = holder(of: credential)
            let usesGateway = seen.contains { $0.serial == credential.serial && $0.usesGateway }
            var advice = declare
            if let listed = inventory.applications.first(where: { $0.name == credential.application }),
                listed.kind.usesPassword || !usesGateway
            {
                advice = "First give it a new credential: \(Remedy.issueCertificate(application: listed.name))"
                if successors.contains(where: { $0.isDeclared && $0.passwordHash.isEmpty != listed.kind.usesPassword }) {
                    let evidence = use.map { ". The earlier one was last seen \(CertificateExpiry.span($0.age)) ago, at \($0.address)" }
                    advice = "This holds only for hosts without its new credential" + (evidence ?? "")
                }
            }
            if usesGateway {
                found.append((name, "\(gateway). \(advice)"))
            } else if !users.contains(credential.user) {
                found.append((name, "there will be no user \(credential.user) with a role. \(advice)"))
            } else if !credential.isDeclared, !hasSeen(credential.serial), !wanted.users.contains(where: { $0.name == credential.user }) {
                found.append((name, "this happens only if it uses the JSON gateway, as Patroni does. No member has seen it"))
            }
        }
        guard isEnabling else { return found }
        for copy in valid where copy.connector.isEmpty && !copy.passwordHash.isEmpty {
            let text = "unless EACH of its hosts has the username \(copy.user) and its password. Until now it has worked without them"
            found.append((holder(of: copy), text))
        }
        for client in unlisted where client.usesGateway || !users.contains(client.name) {
            found.append(
                (client.label, "\(client.usesGateway ? gateway : "it needs a password, or a user of its name with a role"). \(declare)"))
        }
        // Until now the prefixes have had no effect, so nothing has shown whether they are right.
        // A resumed bootstrap has no clients yet.
        for application in target.applications where !inventory.enablesAuthentication || !valid.isEmpty {
            guard !application.writePrefixes.contains("*") else { continue }
            let prefixes = (application.writePrefixes + application.readPrefixes).joined(separator: ", ")
            found.append((application.name, "unless it uses only keys under \(prefixes). Compare those with: \(Remedy.show(.diskUsage))"))
        }
        guard !seesClients || inventory.clientCA.isNone else { return found }
        return found + [("other clients", "those without a user are refused. These members do not report who is connected")]
    }

    /// What applications lose if the members get certificates from this CA of the user's, and trust only these CAs. Covey cannot
    /// cross-certify such CAs, so a client counts as safe only if it was seen to be.
    package func losses(ifIssuedBy ca: String, trusting trusted: [String]) -> [Loss] {
        let bundles = VoterBundles(.client, view).digests.values
        // The first CA of a bundle issues.
        let isNewIssuer = bundles.contains { $0.first != ca }
        let isCADropped = !bundles.joined().allSatisfy(trusted.contains)
        let current = newest.filter { $0.notAfter > now && (!$0.connector.isEmpty || $0.cas.first.map(isTrusted) != false) }
        var found: Reasons = current.compactMap { credential in
            guard let name = credential.application, credential.connector.isEmpty else { return nil }
            let renew = "First run \(Remedy.issueCertificate(application: name)), and give it the new files"
            guard let issuer = credential.cas.first else {
                return isNewIssuer || isCADropped
                    ? (name, "unless it has the right CAs already. Release 0.1.0 did not record them. \(renew)") : nil
            }
            guard trusted.contains(issuer) else { return (name, "its certificate is from a CA that leaves the bundle. \(renew)") }
            return credential.cas.contains(ca) ? nil : (name, "it was not given the new CA. \(renew)")
        }
        // A connector takes a new CA only with the signature of one that it has.
        for name in inventory.applications.filter({ !$0.connectors.isEmpty }).map(\.name) where !isTrusted(ca) {
            let text =
                "they cannot verify the new CA. To avoid this, introduce it in steps: docs/how-to/use-your-own-ca.md. Otherwise they "
                + "need new entries, and the applications a RESTART with a new configuration. To get both, run on their hosts afterwards"
            found.append(("the connectors of \(name)", "\(text): \(Remedy.connect(application: name))"))
        }
        if isNewIssuer {
            for name in current.compactMap(\.application) + unlistedNames {
                let rereadsCAs = inventory.applications.contains { $0.name == name && $0.kind == .patroni }
                let condition = rereadsCAs ? "" : ", and it was RESTARTED since. Most clients read CAs only at their start"
                found.append((name, "unless the CA file on each of its hosts has the new CA\(condition)"))
            }
        }
        if isCADropped {
            let text = "unless it has loaded a certificate from a CA that stays. Most clients need a RESTART for that"
            found += (current.filter(mayUsePredecessor).map(holder) + unlistedNames).map { ($0, text) }
        }
        return Self.losses(found)
    }

    private func mayUsePredecessor(of credential: Credential) -> Bool {
        let older = valid.filter { $0.owner == credential.owner && $0.connector == credential.connector && $0 != credential }.map(\.serial)
        return !hasAdopted(credential) || seen.contains { $0.age == 0 && !$0.isProbe && older.contains($0.serial) }
    }

    /// For a plan that takes endpoints away, on what could not be checked.
    package func notes(under target: Inventory) -> [String] {
        let after = target.voters.map(\.clientURL)
        guard !inventory.voters.allSatisfy({ after.contains($0.clientURL) }) else { return [] }
        let shrinking = endpoints(among: after).compactMap { name, urls -> String? in
            guard case let left = urls.count(where: after.contains), left > 0, left < urls.count else { return nil }
            return
                "\(name) keeps \(left) of its \(urls.count) endpoints. Afterwards, update it: \(Remedy.printEndpoints(application: name))"
        }
        guard seesClients else {
            return shrinking + ["these members do not report their clients, so only what Covey has handed out was checked"]
        }
        // A member forgets its clients when it restarts.
        let young = inventory.voters.filter { !after.contains($0.clientURL) && reports[$0.name]?.knownSeconds ?? 0 < Self.day }
        return shrinking
            + young.map {
                "\($0.name) has run for less than a day, so it may not have seen every client that has a certificate of your own"
            }
    }

    /// For the plan of a restore; empty if all known applications are in the inventory, and no Patroni is known to be connected.
    package var restoreNotice: String {
        let running = valid.filter { credential in
            inventory.applications.contains { $0.name == credential.application && $0.kind == .patroni }
                && seen.contains { $0.serial == credential.serial && $0.age == 0 && !$0.isProbe }
        }
        let names = Set(running.map(holder)).sorted().joined(separator: ", ")
        let patroni = running.isEmpty ? "" : "  - PATRONI HAS NOT BEEN STOPPED. These are still connected: \(names)\n"
        guard !unmanaged.isEmpty else { return patroni }
        return patroni
            + "  - MAY CUT OFF \(unmanaged.map(holder).joined(separator: ", ")): users, roles and whether authentication is enabled "
            + "are restored too. Only the applications in spec.applications get their present users back.\n"
    }

    // MARK: Symptoms

    var symptoms: [Symptom] {
        var found =
            expiringCredentials + expiringConnections + unfetchedCertificates + unusedSuccessors + shrunkenEndpoints + connectorProblems
        found += missingUsers + distrustedCredentials + unconfirmedRevocations + survivingConnections + openPeerPorts
        found += sparesWithoutSharedNames + unknownEndpoints + supersededCopies
        if inventory.engine == .covey, inventory.clientCA.externalDirectory != nil, !seesClients,
            view.members.values.contains(where: { $0.isHealthy && $0.isAuthenticationEnabled })
        {
            let text = "no client's expiry or loss is announced, because the members list their clients only for a client.crt named root"
            let advice =
                "On each host, first DELETE client.crt and client.key, which may be links to the server's. Then copy such a pair there"
            found.append(Symptom(.applicationAccess, .healthy, "\(text) in \(inventory.clientCA.externalDirectory ?? ""). \(advice)"))
        }
        // It cannot degrade the cluster, because nothing would show that the restarts have happened.
        if let end = record.formerClientCAEnds.first(where: { abs($0.bounded - now) < 30 * Self.day }) {
            found += record.applicationsThatKeepCAs.map {
                let text =
                    "RESTART \($0) if it has run since before a rotation of the client CA: a former CA ends on \(UTCTime.text(end.bounded))"
                return Symptom(.applicationExpiry, .healthy, text)
            }
        }
        let isOutdated = needsAccessChanges(for: inventory) || !Credential.ended(in: record, by: inventory).isEmpty
        if record.openOperation == nil, isOutdated {
            found.append(Symptom(.applicationAccess, .degraded, "the applications' users and roles differ from the inventory", [.apply]))
        }
        return found
    }

    /// Nil unless a month, or the last quarter of a shorter life, is left.
    private func expiry(_ notBefore: Int64, _ notAfter: Int64) -> String? {
        guard notAfter - now < min(30 * Self.day, (notAfter - notBefore) / 4) else { return nil }
        return notAfter > now
            ? "expires in \(CertificateExpiry.span(notAfter - now))" : "expired \(CertificateExpiry.span(now - notAfter)) ago"
    }

    /// Of each holder, the one that lasts longest. A connector keeps only the one that was issued last.
    private var newest: [Credential] {
        let groups = Dictionary(grouping: record.credentials) { "\($0.owner) \($0.connector)" }
        return groups.sorted { $0.key < $1.key }.compactMap { _, own in
            own[0].connector.isEmpty ? own.max { $0.notAfter < $1.notAfter } : own.last
        }
    }

    private var expiringCredentials: [Symptom] {
        newest.compactMap { credential in
            // Release 0.1.0 did not record when a certificate begins.
            let start = credential.notBefore > 0 ? credential.notBefore : seen.first { $0.serial == credential.serial }?.notBefore ?? 0
            guard let name = credential.application, let state = expiry(start, credential.notAfter) else { return nil }
            let text = "the certificate of \(holder(of: credential)) \(state)"
            guard credential.connector.isEmpty else {
                return Symptom(.applicationExpiry, .degraded, "\(text). Only an operator with the CA keys can renew it", [.apply])
            }
            return Symptom(.applicationExpiry, .degraded, text, remedies(forCopyOf: name))
        }
    }

    private func remedies(forCopyOf name: String) -> [Remedy] {
        (inventory.clientCA.externalDirectory == nil ? [.issueCertificate(application: name)] : []) + [
            .revokeCertificate(application: name)
        ]
    }

    /// A new certificate helps only once the application has loaded it. Short ones from elsewhere are evidently renewed by a program.
    private var expiringConnections: [Symptom] {
        let current = Set(newest.map(\.serial))
        let superseded = record.credentials.filter { !current.contains($0.serial) }
        var reported: Set<String> = []
        let seen = seen.filter { !$0.isProbe }
        return seen.compactMap { client in
            let credential = superseded.first { $0.serial == client.serial }
            guard credential != nil || unlisted.contains(client) && client.notAfter - client.notBefore > 30 * Self.day,
                let state = expiry(client.notBefore, client.notAfter),
                client.age == 0
                    || client.age < Self.day && !seen.contains(where: { $0.name == client.name && $0.notAfter > client.notAfter }),
                reported.insert(client.serial).inserted
            else { return nil }
            let name = credential.map { "\(holder(of: $0)) at \(client.address)" } ?? client.label
            return Symptom(.applicationExpiry, .degraded, "\(name) uses a certificate that \(state). Give it a new one, and restart it")
        }
    }

    private var unfetchedCertificates: [Symptom] {
        newest.filter { !$0.connector.isEmpty && !hasSeen($0.serial) }.compactMap { successor in
            let older = record.credentials.filter { $0.connector == successor.connector }
            guard let old = older.last(where: { one in seen.contains { $0.serial == one.serial && $0.age < Self.connectorTimeMax } }) else {
                return nil
            }
            // A certificate is valid from five minutes before it was issued.
            let isLate = now - successor.notBefore > 300 + 2 * Self.connectorTimeMax
            guard let state = expiry(old.notBefore, old.notAfter) ?? (isLate ? "is outdated" : nil) else { return nil }
            let text = "the certificate of \(holder(of: old)) \(state), and its connector has not fetched the new one"
            let again = Remedy.connect(application: old.application ?? "")
            return Symptom(.applicationExpiry, .degraded, "\(text). \(Self.adviceToOpenPorts), or run there", [again])
        }
    }

    /// An idle application shows nothing, and a new certificate may never have been copied to it.
    private var unusedSuccessors: [Symptom] {
        let copies = seesClients ? record.credentials.filter(\.connector.isEmpty) : []
        return newest.filter(\.connector.isEmpty).compactMap { successor -> Symptom? in
            let own = copies.filter { $0.owner == successor.owner }
            guard !seen.contains(where: { client in client.age < Self.day && own.contains { $0.serial == client.serial } }),
                !hasSeen(successor.serial), let old = own.last(where: { $0.notAfter < successor.notAfter }),
                now - old.notAfter < 30 * Self.day, let state = expiry(old.notBefore, old.notAfter)
            else { return nil }
            let text = "the certificate of \(holder(of: old)) \(state), and no member has seen its successor since the member started"
            return Symptom(.applicationExpiry, .degraded, "\(text). Copy that to the application, and let it connect")
        }
    }

    /// A successor on one host says nothing about the others. This cannot degrade the cluster, because nothing shows that all have it.
    private var supersededCopies: [Symptom] {
        let newest = newest
        let copies = record.credentials.filter { $0.connector.isEmpty && now - $0.notAfter < Self.day }
        return copies.filter { !newest.contains($0) }.compactMap { old in
            let use = seen.filter { $0.serial == old.serial }.min { $0.age < $1.age }
            // The other rules report an open connection, and a successor that nobody uses.
            let isReported = use?.age == 0 || !newest.contains { $0.owner == old.owner && hasSeen($0.serial) }
            guard !seesClients || !isReported, let state = expiry(old.notBefore, old.notAfter) else { return nil }
            let evidence = use.map { "It was used at \($0.address) \(CertificateExpiry.span($0.age)) ago" } ?? "No member reports its use"
            let text = "an earlier certificate of \(holder(of: old)) \(state). \(evidence). Check that each host has a newer one"
            return Symptom(.applicationExpiry, .healthy, text)
        }
    }

    /// A restore, or a command of `covey ctl`, may have deleted the user or enabled authentication.
    private var missingUsers: [Symptom] {
        guard let access, view.members.values.contains(where: { $0.isHealthy && $0.isAuthenticationEnabled }) else { return [] }
        let users = access.users.filter { !$0.roles.isEmpty }.map(\.name)
        return unmanaged.filter { one in !users.contains(one.user) && seen.contains { $0.name == one.user && $0.age < Self.day } }.map {
            let text = "\(holder(of: $0)) connects, but authentication is enabled, and there is no user \($0.user) with a role"
            return Symptom(.applicationAccess, .degraded, "\(text). \(Self.adviceToDeclare)")
        }
    }

    private var distrustedCredentials: [Symptom] {
        newest.filter(\.connector.isEmpty).compactMap { credential in
            guard let name = credential.application, let ca = credential.cas.first, credential.notAfter > now, !isTrusted(ca) else {
                return nil
            }
            let text = "the certificate of \(name) is from a CA that has left the members' bundle"
            return Symptom(.applicationAccess, .degraded, text, remedies(forCopyOf: name))
        }
    }

    private var unconfirmedRevocations: [Symptom] {
        let names = Set(record.revokedFromApplications.filter { $0.notAfter > now }.compactMap(\.application)).sorted().joined(
            separator: ", ")
        return inventory.voters.filter { !names.isEmpty && view.agents[$0.name] == nil && view.members[$0.name]?.isHealthy == true }.map {
            let text = "without its agent, \($0.name) may still accept revoked certificates of \(names)"
            return Symptom(.applicationAccess, on: $0.name, .healthy, text, [.startAgent(host: $0.name, unit: $0.instance.unit)])
        }
    }

    /// etcd checks a certificate only in the handshake, and a watch only at its start. A static pod's process is unknown.
    private var survivingConnections: [Symptom] {
        guard inventory.engine != .covey, record.openOperation == nil else { return [] }
        return inventory.voters.filter { !$0.isMonitoredOnly && view.agents[$0.name]?.predatesRevocation == true }.map { host in
            let text = "\(host.name) still serves any connections and watches that clients have opened before their access was revoked"
            return Symptom(.applicationAccess, on: host.name, .degraded, text, [.restart(host: nil)])
        }
    }

    /// With one CA for both ports, only the comparison of addresses keeps a client from acting as a member.
    private var openPeerPorts: [Symptom] {
        guard inventory.engine != .covey, !valid.isEmpty else { return [] }
        return inventory.voters.compactMap { host in
            guard let agent = view.agents[host.name], agent.isBehindNat,
                agent.clientTrustDigests.contains(where: agent.peerTrustDigests.contains)
            else { return nil }
            let text = "any application can act as a peer of \(host.name), and write every key, because behind NAT etcd checks only the CA"
            return Symptom(.applicationAccess, on: host.name, .degraded, "\(text). Give peers their own: docs/how-to/use-your-own-ca.md")
        }
    }

    private var shrunkenEndpoints: [Symptom] {
        let voters = inventory.voters.map(\.clientURL)
        return endpoints(among: voters).compactMap { name, urls in
            guard case let left = urls.count(where: voters.contains), left < min(urls.count, voters.count) || left <= inventory.tolerance
            else { return nil }
            // HEALTHY promises that applications survive the failures that the cluster does.
            let level: ClusterReport.HealthLevel = left == 0 ? .atRisk : left <= inventory.tolerance ? .degraded : .healthy
            let text = left == 0 ? "no endpoint of \(name) is a member any more" : "\(name) knows only \(left) of \(voters.count) members"
            let remedies: [Remedy] = [.printEndpoints(application: name), .revokeCertificate(application: name)]
            return Symptom(
                .applicationEndpoints, level, "\(text). Update and restart it on each host, or revoke its copied certificates", remedies)
        }
    }

    private var unknownEndpoints: [Symptom] {
        withUnknownEndpoints.map { name in
            let effect = inventory.maintenance.replacesMembers ? ", so no dead member is replaced" : ""
            let text = "the endpoints of \(name) were not recorded\(effect). Compare its configuration with the present ones, or revoke it"
            let remedies: [Remedy] = [.printEndpoints(application: name), .revokeCertificate(application: name)]
            return Symptom(.applicationEndpoints, record.removedMembers.isEmpty && effect.isEmpty ? .healthy : .degraded, text, remedies)
        }
    }

    private var connectorProblems: [Symptom] {
        guard record.openOperation == nil else { return [] }
        return inventory.applications.flatMap { application in
            application.connectors.compactMap { connector in
                let name = "the connector of \(application.name) on \(connector.name)"
                guard record.credentials.contains(where: { $0.connector == connector.entry.id }) else {
                    let text = "\(name) has no certificate. If the client CA was lost, it needs a new entry"
                    return Symptom(.connector, .degraded, text, [.apply, .connect(application: application.name)])
                }
                let missing = settledMembers.subtracting(members(reachedBy: connector)).sorted()
                guard !missing.isEmpty else { return nil }
                let check = Remedy.checkConnector(application: application.name, host: connector.name)
                if isConnected(connector) || !silentMembers.isEmpty {
                    let isFragile = inventory.voters.count - missing.count <= inventory.tolerance
                    let text = "\(name) does not reach \(missing.joined(separator: ", ")). \(Self.adviceToOpenPorts)"
                    return Symptom(.connector, isFragile ? .degraded : .healthy, text, [check])
                }
                return Symptom(
                    .connector, .degraded, "\(name) is not connected to any member", [check, .connect(application: application.name)])
            }
        }
    }
}

extension AgentPB.SeenClient {
    fileprivate var label: String { "\(name.isEmpty ? "a client without a name" : name) at \(address)" }
}

extension ClusterRecord {
    /// Only Patroni is known to read its CAs again while it runs.
    package var applicationsThatKeepCAs: [String] {
        let rereading = inventory.inventory.applications.filter { $0.kind == .patroni }.map(\.name)
        return Set(credentials.compactMap(\.application)).subtracting(rereading).sorted()
    }
}
