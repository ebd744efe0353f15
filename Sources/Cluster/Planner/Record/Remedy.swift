// The advice that comes with a finding or a refusal, as a value. People get it as a command line, and the simulator executes it. Remedies
// are chosen on the operator's machine: a host reports what is wrong, but never what to run.

import Inventory

package enum Remedy: Sendable, Hashable {
    case apply
    /// Replace the inventory file with the one in effect.
    case pull
    case resume(operation: String)
    case abort(operation: String)
    case rebuild(host: String)
    case replace(host: String, with: String)
    case remove(hosts: [String])
    case evict(host: String)
    case restart(host: String)
    case migrate(engine: String)
    case recover
    case restore
    case unpause
    case enroll(host: String)
    case renewCertificates(host: String)
    case repairCertificates(host: String)
    case verifyConnections
    case exportRecoveryKit
    // These are carried out on the host.
    case startAgent(host: String, AgentInstance)
    case synchronizeClock(host: String)
    case checkDisk(host: String)

    /// Whether it repairs a host. Such causes are removed before a command is tried again.
    var isOnHost: Bool {
        switch self {
        case .startAgent, .synchronizeClock, .checkDisk: true
        default: false
        }
    }

    package static let defaultFile = "cluster.yaml"

    /// The command line. It names the inventory unless that is the default, so that it cannot be run against another cluster by mistake.
    package func command(file: String) -> String {
        let words: String
        switch self {
        case .apply: words = "apply"
        case .pull: words = "pull"
        case .resume(let id): words = "op resume \(id)"
        case .abort(let id): words = "op abort \(id)"
        case .rebuild(let host): words = "member rebuild \(host)"
        case .replace(let old, let new): words = "member replace \(old) \(new)"
        case .remove(let hosts): words = "member remove \(hosts.joined(separator: " ")) --accept-even"
        case .evict(let host): words = "host evict \(host)"
        case .restart(let host): words = "restart \(host)"
        case .migrate(let engine): words = "migrate --to \(engine)"
        case .recover: words = "recover plan"
        case .restore: words = "restore BACKUP"
        case .unpause: words = "resume"
        case .enroll(let host): words = "enroll \(host)"
        case .renewCertificates(let host): words = "certs renew \(host)"
        case .repairCertificates(let host): words = "certs repair \(host)"
        case .verifyConnections: words = "certs verify"
        case .exportRecoveryKit: words = "kit export"
        case .startAgent(let host, let instance): return "systemctl restart \(instance.unit) (on \(host))"
        case .synchronizeClock(let host): return "timedatectl set-ntp true (on \(host))"
        case .checkDisk(let host): return "df -h /var/lib/covey /var/lib/covey-agent /etc/covey (on \(host))"
        }
        return "covey \(words)" + (file == Self.defaultFile ? "" : " -f \(file)")
    }
}

extension [Remedy] {
    /// The alternatives, the preferred one first.
    package func text(file: String) -> String { map { $0.command(file: file) }.joined(separator: "   or   ") }
}

/// A reason not to start an operation. Nothing was changed.
package struct Refusal: Error, Equatable {
    package var check: String
    package var what: String
    package var advice: String
    /// Alternatives, the preferred one first. They are printed after `advice`.
    package var remedies: [Remedy]

    package init(_ check: String, _ what: String, _ advice: String, _ remedies: Remedy...) {
        (self.check, self.what, self.advice, self.remedies) = (check, what, advice, remedies)
    }

    package func text(file: String) -> String {
        "\(check): \(what).\n\(advice)" + (remedies.isEmpty ? "" : ": \(remedies.text(file: file))")
    }
}
