// Rotates a CA in three stages, so that no connection is refused at any point:
//
//     trust      a new CA is created, and every host trusts both; it issues nothing yet
//     issue      the new CA issues certificates, and every existing certificate is replaced
//     distrust   nothing uses the old CA any more, so it is removed from every bundle
//
// The current stage is not stored. It is derived from the CAs on the operator's machine and from what hosts have on disk and present on
// their ports, so an interrupted rotation can resume. The caller performs the step that `next` returns, observes the hosts, and repeats.

package struct CARotation: Sendable, Equatable {
    package enum Stage: Int, Sendable, Comparable {
        case trust = 1, issue, distrust

        package static func < (a: Stage, b: Stage) -> Bool { a.rawValue < b.rawValue }
    }

    /// The CAs of one role on the operator's machine, by their common names, which are unique.
    package struct LocalCAs: Sendable, Equatable {
        /// The CA that issues certificates now.
        package var current: String
        /// The new CA, which hosts must trust before it issues certificates.
        package var next: String?
        /// The previous CA.
        package var previous: String?
        /// Still older CAs, whose rotation another machine left unfinished. They are distrusted together with the previous one.
        package var inherited: [String] = []

        package init(current: String, next: String? = nil, former: String? = nil) {
            (self.current, self.next, self.previous) = (current, next, former)
        }

        /// The CAs that every host should trust now.
        package var trusted: [String] { [current, next, previous].compactMap { $0 } + inherited }
    }

    /// The CAs that one host trusts and uses for the role being rotated.
    package struct Host: Sendable, Equatable {
        /// The CAs in the bundle on its disk; nil when it has no bundle.
        package var trusts: Set<String>?
        /// The CAs that its ports accept; nil if no server is running there.
        package var accepts: Set<String>?
        /// The CAs, root or intermediate, that issued the certificates it presents.
        package var issuers: Set<String>

        package init(trusts: Set<String>?, accepts: Set<String>? = nil, issuers: Set<String> = []) {
            (self.trusts, self.accepts, self.issuers) = (trusts, accepts, issuers)
        }

        func agrees(with wanted: Set<String>) -> Bool { trusts == wanted && (accepts ?? wanted) == wanted }
    }

    package enum Step: Sendable, Equatable {
        /// Create the new CA.
        case make
        /// Have these hosts trust exactly these CAs.
        case trust([String], caSet: [String])
        /// Issue certificates with the new CA from now on.
        case activate
        case reissue([String])
        /// Wait, because these clients still use certificates of the old CA.
        case wait(for: [Client])
        /// Remove the old CA from the operator's machine as well.
        case retire
        case done
    }

    /// A client outside the cluster that was seen with a certificate of the old CA.
    package struct Client: Sendable, Hashable {
        package var name: String
        package var address: String
        /// How many seconds ago the client was last connected; nil for an application that only the record knows of.
        package var age: Int64?

        package init(name: String, address: String, age: Int64?) { (self.name, self.address, self.age) = (name, address, age) }
    }

    /// Returns the next step. `mayBegin`: start a rotation if none is under way. `waiting`: the clients that still need the old CA, except
    /// those that the caller has waived. The old CA is not removed while there are any.
    package static func next(_ localCAs: LocalCAs, _ hosts: [String: Host], waiting: [Client] = [], mayBegin: Bool) -> Step {
        let wanted = Set(localCAs.trusted)
        func behind(_ wanted: Set<String>) -> [String] { hosts.filter { !$0.value.agrees(with: wanted) }.keys.sorted() }
        if localCAs.next != nil {
            #if PLANTED_DEFECTS
                if PlantedDefect.reissueWithoutTrust.isPlanted { return .activate }
            #endif
            // A CA left from an earlier rotation stays trusted for now, so that this rotation locks no client out.
            let late = behind(wanted)
            return late.isEmpty ? .activate : .trust(late, caSet: localCAs.trusted)
        }
        guard localCAs.previous != nil else { return mayBegin ? .make : .done }
        let late = hosts.filter { host in host.value.issuers.contains { !isIssuedBy(localCAs.current, $0) } }.keys.sorted()
        if !late.isEmpty {
            #if PLANTED_DEFECTS
                if PlantedDefect.reissueWithoutTrust.isPlanted { return .reissue(late) }
            #endif
            // A host must trust the new CA before it can be given a certificate from that CA.
            let outsiders = hosts.filter { $0.value.trusts?.contains(localCAs.current) == false }.keys.sorted()
            return outsiders.isEmpty ? .reissue(late) : .trust(outsiders, caSet: localCAs.trusted)
        }
        let trusting = behind([localCAs.current])
        if trusting.isEmpty { return .retire }
        return waiting.isEmpty ? .trust(trusting, caSet: [localCAs.current]) : .wait(for: waiting)
    }

    /// The current stage of the rotation; nil when none is under way.
    package static func stage(_ localCAs: LocalCAs, _ hosts: [String: Host]) -> Stage? {
        switch next(localCAs, hosts, mayBegin: false) {
        case .done, .make: nil
        case .activate: .trust
        case .reissue: .issue
        case .trust(_, let caSet): caSet.count == 1 ? .distrust : localCAs.next == nil ? .issue : .trust
        case .wait, .retire: .distrust
        }
    }

    // MARK: Names

    /// Whether the issuer is this CA or one of its intermediates, such as `main peer CA G2 of kv1`.
    package static func isIssuedBy(_ ca: String, _ issuer: String) -> Bool {
        issuer == ca || issuer.hasPrefix(ca + issuing)
    }

    package static func issuing(_ ca: String, by host: String) -> String { ca + issuing + host }
    private static let issuing = " of "

    /// `main peer CA` -> `main peer CA G2` -> `main peer CA G3`
    package static func successor(of name: String) -> String {
        let words = name.split(separator: " ")
        guard let last = words.last, last.first == "G", let number = Int(last.dropFirst()), number > 1 else { return name + " G2" }
        return name.dropLast(last.count) + "G\(number + 1)"
    }
}
