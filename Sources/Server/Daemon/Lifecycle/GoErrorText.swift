// Rewrites system error messages in Go's lower-case spelling, which etcd's users know: "no such file or directory".

import Glibc
import Linux

enum GoErrorText {
    /// If `text` ends with an errno description, converts that description to lower case, as Go prints it.
    static func asGo(_ text: String) -> String {
        guard let words = all.first(where: { text.hasSuffix(": " + $0) }) else { return text }
        return text.dropLast(words.count) + words.prefix(1).lowercased() + words.dropFirst()
    }

    private static let all: [String] = (1...133).map { unsafe String(cString: strerror($0)) }
}

extension SystemError {
    /// A listen error in etcd's format, which scripts match: `listen tcp 127.0.0.1:2379: bind: address already in use`.
    var etcdDescription: String {
        guard call == "listen" else { return description }
        let network = subject.hasPrefix("/") || !subject.contains(":") ? "unix" : "tcp"
        return "listen \(network) \(subject): bind: \(reason.prefix(1).lowercased())\(reason.dropFirst())"
    }
}
