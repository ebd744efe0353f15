import Advice

/// The expiry warning for a host's certificates.
package struct CertificateExpiryWarning: Sendable, Equatable {
    package enum Level: Int, Sendable, Comparable {
        case good, warn, fail
        package static func < (a: Level, b: Level) -> Bool { a.rawValue < b.rawValue }
    }

    package var level = Level.good
    package var text = ""

    package init() {}

    /// `failure`: why the agent's last attempt to renew failed; nil when there was none or it succeeded.
    package init(
        _ ages: [(name: String, age: RenewalRules.CertificateAge, left: Int64)], renewsItself: Bool, failure: String?,
        _ host: String, given: [String: String] = [:]
    ) {
        guard let worst = ages.min(by: { $0.left < $1.left }) else { return }
        let remedy =
            given[worst.name].map { CertificateExpiryWarning.remedy(worst.name, $0, host) }
            ?? "run: \(worst.age == .expired ? Remedy.repairCertificates(host: host) : .renewCertificates(host: host))"
        switch worst.age {
        case .fresh: return
        case .due:
            // No warning is needed if the agent will soon renew the certificate automatically.
            if renewsItself && failure == nil { return }
            level = .warn
        case .ending, .expired: level = .fail
        }
        let left = worst.left > 0 ? "expires in \(Self.span(worst.left))" : "expired"
        text = "certificate \(worst.name) \(left)" + (failure.map { ", renewal failed (\($0))" } ?? "") + ", \(remedy)"
    }

    /// A short form for status lines: `21d`, `5h`, `3m`.
    package static func span(_ seconds: Int64) -> String {
        if seconds >= 2 * 86_400 { return "\(seconds / 86_400)d" }
        return seconds >= 2 * 3_600 ? "\(seconds / 3_600)h" : "\(max(0, seconds) / 60)m"
    }
}

extension CertificateExpiryWarning {
    /// What to do about an expiring certificate that Covey does not issue itself.
    package static func remedy(_ kind: String, _ directory: String, _ host: String) -> String {
        "issue a new certificate and install it as \(directory)/\(kind).crt and .key on \(host); the agent loads it automatically"
    }
}
