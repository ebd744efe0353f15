// Plans what `covey up` will do, from the inventory, the ledger and the data on disk, before anything is changed.
//
//     no ledger, no data   -> bootstrap
//     no ledger, data      -> refuse, because the data belongs to an unknown cluster
//     pending              -> resume the bootstrap if all its data is there; otherwise quarantine it and start over.
//                             The cluster never served clients, so no acknowledged write is lost
//     active               -> start the members that have their data. One that lost it is left out, because it would vote
//                             without its acknowledged entries. Refuse without a majority, or if the membership differs

import Inventory

package struct LocalClusterPlan: Sendable, Equatable {
    package enum Kind: Sendable, Equatable {
        case bootstrap
        /// An interrupted bootstrap continues with its token.
        case resume
        /// An interrupted bootstrap has lost data, so it begins again with a new token.
        case restart(quarantine: [String])
        case start
    }

    package struct SkippedMember: Sendable, Equatable {
        package var name: String
        package var reason: String
    }

    package struct Refusal: Error, Sendable, Equatable {
        package var what: String
        package var next: String

        package init(what: String, next: String) {
            self.what = what
            self.next = next
        }
    }

    /// The state of one member's data on disk.
    package struct MemberData: Sendable, Equatable {
        package var hasData: Bool
        /// The token in the member's identity file; nil without such a file.
        package var token: String?

        package init(hasData: Bool, token: String? = nil) {
            self.hasData = hasData
            self.token = token
        }
    }

    package var kind: Kind
    /// The names of the members to start.
    package var members: [String]
    package var leftOut: [SkippedMember] = []

    package static func decide(_ inventory: Inventory, _ ledger: Ledger?, _ found: [String: MemberData]) throws(Refusal) -> LocalClusterPlan
    {
        let names = inventory.voters.map(\.name)
        guard let ledger else {
            let strays = found.filter { $0.value.hasData }.keys.sorted()
            if strays.isEmpty { return LocalClusterPlan(kind: .bootstrap, members: names) }
            throw Refusal(
                what:
                    "found data for \(strays.joined(separator: ", ")), but no ledger.json that identifies its cluster",
                next: "restore ledger.json from a copy, or move the directory away to create a new cluster")
        }
        guard ledger.cluster == inventory.name else {
            throw Refusal(
                what: "ledger.json belongs to cluster \(ledger.cluster), but the inventory describes \(inventory.name)",
                next: "use a different --state-dir")
        }
        if inventory.generation != 0 && inventory.generation < ledger.generation {
            throw Refusal(
                what: "the inventory is generation \(inventory.generation), but \(ledger.generation) is in effect",
                next: "use the newer file, or raise metadata.generation to apply this one")
        }
        try checkMembership(inventory, ledger)
        return switch ledger.state {
        case .pending: interrupted(names, ledger, found)
        case .active: try starting(names, ledger, found)
        }
    }

    /// Throws if the inventory changes a member's name or peer URL, because these identify the member.
    private static func checkMembership(_ inventory: Inventory, _ ledger: Ledger) throws(Refusal) {
        let wanted = Dictionary(uniqueKeysWithValues: inventory.voters.map { ($0.name, $0.peerURL) })
        let made = Dictionary(uniqueKeysWithValues: ledger.members.map { ($0.name, $0.peerURL) })
        var differences: [String] = []
        for name in Set(wanted.keys).union(made.keys).sorted() {
            switch (made[name], wanted[name]) {
            case (nil, .some): differences.append("\(name) is new")
            case (.some, nil): differences.append("\(name) is gone")
            case (let old?, let new?) where old != new: differences.append("\(name) moved from \(old) to \(new)")
            default: break
            }
        }
        if differences.isEmpty { return }
        throw Refusal(
            what: "the inventory changes the membership of a cluster that exists: "
                + differences.joined(separator: ", "),
            next: "revert that change; `covey up` cannot change the membership")
    }

    private static func interrupted(_ names: [String], _ ledger: Ledger, _ found: [String: MemberData]) -> LocalClusterPlan {
        let begun = ledger.members.filter(\.wasStarted).map(\.name)
        let isWhole = begun.allSatisfy { found[$0]?.hasData == true && found[$0]?.token == ledger.token }
        if isWhole { return LocalClusterPlan(kind: .resume, members: names) }
        return LocalClusterPlan(kind: .restart(quarantine: found.filter { $0.value.hasData }.keys.sorted()), members: names)
    }

    private static func starting(_ names: [String], _ ledger: Ledger, _ found: [String: MemberData]) throws(Refusal)
        -> LocalClusterPlan
    {
        var plan = LocalClusterPlan(kind: .start, members: [])
        for name in names {
            let state = found[name] ?? MemberData(hasData: false, token: nil)
            if !state.hasData {
                plan.leftOut.append(
                    SkippedMember(name: name, reason: "its data is gone; it must be replaced, not started empty"))
            } else if state.token != ledger.token {
                plan.leftOut.append(
                    SkippedMember(name: name, reason: "its data belongs to another cluster, or to an earlier timeline of this one"))
            } else {
                plan.members.append(name)
            }
        }
        guard plan.members.count >= names.count / 2 + 1 else {
            throw Refusal(
                what: "only \(plan.members.count) of \(names.count) members can start: "
                    + plan.leftOut.map { "\($0.name): \($0.reason)" }.joined(separator: "; "),
                next:
                    "restore the data directory of one of these members (check the quarantine directory), or restore a backup"
            )
        }
        return plan
    }
}
