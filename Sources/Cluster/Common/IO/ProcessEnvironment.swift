import Linux

package enum ProcessEnvironment {
    /// Nil if the variable is unset or empty.
    package static subscript(name: String) -> String? {
        ChildProcess.environment.first { $0.hasPrefix(name + "=") && $0 != name + "=" }.map { String($0.dropFirst(name.count + 1)) }
    }
}
