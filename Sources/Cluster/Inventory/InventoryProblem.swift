// An error or warning in an inventory: its position, the key, what is wrong, and the remedy. All problems of a file are reported at once,
// in line order.

package struct InventoryProblem: Error, Sendable, Equatable {
    package enum Severity: Sendable, Equatable { case error, warning }

    package var severity: Severity
    package var place: SourcePosition
    /// The key, such as `spec.network.client`; empty when the problem concerns the whole file.
    package var path: String
    package var what: String
    /// What is allowed or what to do; may be empty.
    package var remedy: String

    package init(_ severity: Severity = .error, at place: SourcePosition, _ path: String, _ what: String, remedy: String = "") {
        self.severity = severity
        self.place = place
        self.path = path
        self.what = what
        self.remedy = remedy
    }

    /// `cluster.yaml:7:14: error: spec.network.client: 70000 is not a port; allowed: 1 to 65535`
    package func line(file: String) -> String {
        let subject = path.isEmpty ? "" : QuotedScalar.printable(path) + ": "
        let kind = severity == .error ? "error" : "warning"
        return "\(file):\(place.line):\(place.column): \(kind): \(subject)\(what)"
            + (remedy.isEmpty ? "" : "; \(remedy)")
    }
}
