// The arguments that the cluster record keeps for an operation.

extension [String] {
    /// The recorded arguments without the options.
    package var words: [String] { filter { !$0.hasPrefix("--") } }

    /// The values of the recorded option `--NAME=VALUE`.
    package func values(of name: String) -> [String] {
        filter { $0.hasPrefix("--\(name)=") }.map { String($0.dropFirst(name.count + 3)) }
    }
}
