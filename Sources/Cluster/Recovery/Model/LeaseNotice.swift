// What a restore does with leased keys, which are the locks and the registrations of applications (ADR 55).

package enum LeaseNotice {
    private static let prefixesMax = 12
    private static let patroniNamespace = "/service/"
    private static let patroniWarning = """
          - PATRONI CAN LOSE COMMITTED ROWS if it sees its restored keys: a lagging replica may promote itself, and its old configuration
            may rewind the primary. FIRST stop Patroni on the replicas AND THEN ON THE PRIMARY, and follow docs/how-to/patroni.md

        """

    /// Unlike an expiry, a restore takes a lock from a holder whose own timer still runs.
    private static let runningHolders =
        "  - A program that holds a lock now may keep acting until it next renews its lease, BESIDE THE NEW HOLDER. Stop it first.\n"

    /// An unlisted Patroni may use any namespace.
    private static let patroniHint = "  - If Patroni uses this cluster, it can LOSE COMMITTED ROWS. FIRST follow docs/how-to/patroni.md\n"

    /// For a plan. `counts` has the leased keys by prefix; nil if they are unknown. `listsPatroni` is nil if there is no inventory.
    package static func text(_ counts: [(prefix: String, count: Int64)]?, areDropped: Bool, listsPatroni: Bool? = nil) -> String {
        let hasPatroni = listsPatroni == true || counts?.contains { $0.prefix.hasPrefix(patroniNamespace) } == true
        let patroni = hasPatroni ? patroniWarning : listsPatroni == nil ? "" : patroniHint
        return leases(counts, areDropped: areDropped) + (listsPatroni == nil ? "" : runningHolders) + patroni
    }

    private static func leases(_ counts: [(prefix: String, count: Int64)]?, areDropped: Bool) -> String {
        guard counts?.isEmpty != true else {
            return "  - The data has no leased keys, and so no lock that could return to a former holder.\n"
        }
        let fate =
            areDropped
            ? "  - DELETED: all leased keys, so that no lock returns to a former holder. Applications that run take theirs again. "
                + "To keep them: --keep-leases\n"
            : "  - KEPT: all leased keys, with their full time to live. A LOCK MAY RETURN to a former holder, "
                + "and two may act as its owner.\n"
        let largest = (counts ?? []).sorted { ($1.count, $0.prefix) < ($0.count, $1.prefix) }
        let rest = largest.dropFirst(prefixesMax).reduce(0) { $0 + $1.count }
        let lines = largest.prefix(prefixesMax).map { "\($0.prefix)  \($0.count)" } + (rest > 0 ? ["elsewhere  \(rest)"] : [])
        return fate + lines.map { "      * \($0)\n" }.joined()
    }
}
