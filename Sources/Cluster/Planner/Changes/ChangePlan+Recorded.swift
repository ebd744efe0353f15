// Converts the requested rebuilds to and from the arguments that are recorded with an operation, so that it can be resumed.

extension ChangePlan.DesiredState {
    /// The form in which an operation records the rebuilds.
    package var rebuildArguments: [String] { rebuilds.sorted { $0.key < $1.key }.map { "--rebuild=\($0.key)=\($0.value)" } }

    package static func rebuilds(recorded arguments: [String]) -> [String: String] {
        var rebuilds: [String: String] = [:]
        for argument in arguments where argument.hasPrefix("--rebuild=") {
            let parts = argument.dropFirst(10).split(separator: "=", omittingEmptySubsequences: false).map(String.init)
            if parts.count == 2 { rebuilds[parts[0]] = parts[1] }
        }
        return rebuilds
    }
}
