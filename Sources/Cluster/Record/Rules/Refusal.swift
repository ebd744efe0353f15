import Advice

/// A reason not to start an operation. Nothing was changed.
package struct Refusal: Error, Equatable {
    package var check: String
    package var what: String
    package var advice: String
    /// Alternatives, the preferred one first. They are printed after `advice`.
    package var remedies: [Remedy]

    package init(_ check: String, _ what: String, _ advice: String, _ remedies: Remedy...) {
        self.check = check
        self.what = what
        self.advice = advice
        self.remedies = remedies
    }

    package func text(file: String) -> String {
        "\(check): \(what).\n\(advice)" + (remedies.isEmpty ? "" : ": \(remedies.text(file: file))")
    }
}
