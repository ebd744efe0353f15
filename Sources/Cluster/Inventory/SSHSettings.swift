// How an operator's machine reaches the hosts over SSH. Each value is validated so that it is no option and means nothing to a shell.

package struct SSHSettings: Sendable, Equatable {
    package var user: String?
    package var port: Int64?
    package var key: String?
    /// `[USER@]HOST[:PORT]`
    package var jump: String?
    /// By the host's name, where ssh connects if not to its address.
    package var addresses: [String: String] = [:]

    package init() {}

    init(_ spec: ResolvedSetting) {
        (user, port) = (spec.textIfAny("ssh.user"), spec.integerIfAny("ssh.port"))
        (key, jump) = (spec.textIfAny("ssh.key"), spec.textIfAny("ssh.jump"))
        addresses = Dictionary(uniqueKeysWithValues: (spec.find("ssh.addresses")?.members ?? []).map { ($0.name, $0.value.shown) })
    }

    static let userRule = rule("user name", allowing: "._-@")
    static let destinationRule = rule("address or alias", allowing: "._-:")
    static let keyRule = rule("path", allowing: "._-@/~+")
    static let jumpRule = rule("jump host", allowing: "._-@:")

    private static func rule(_ name: String, allowing others: String) -> StringValidationRule {
        StringValidationRule(name, allowed: "letters, digits and \(others), not starting with a dash") { text in
            (1...255).contains(text.utf8.count) && text.utf8.first != 0x2d
                && text.utf8.allSatisfy { byte in
                    (0x30...0x39).contains(byte) || (0x61...0x7a).contains(byte | 0x20) || others.utf8.contains(byte)
                }
        }
    }
}
