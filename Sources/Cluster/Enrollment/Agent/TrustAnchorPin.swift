// Pins the agent CA that a host belongs to. Otherwise a fresh checkout of the inventory could create new CAs and take over a running
// cluster host by host.
//
// `covey agent release`, run by root on the host, prints a token that admits one other CA or cluster, once, within 15 minutes.

import Advice
import Crypto
import Host
import IO
import Linux
import Rules

struct TrustAnchorPin {
    let directories: AgentPaths

    static let releaseSeconds: Int64 = 900
    /// A release token is for this host, whatever name it gets later.
    private static let tokenSubject = "this host"

    init(_ directories: AgentPaths) { self.directories = directories }

    /// The command line that prints a token.
    var command: Remedy { .onAgent(.release, instance: directories.instance.arguments) }
    private var tokens: EnrollmentTokens { EnrollmentTokens(directory: directories.identity + "/releases") }
    private var now: Int64 { Int64(Clock.wall() / 1_000_000_000) }

    /// The CAs to which the host belongs: none if it was never enrolled, two while one replaces the other.
    private func all() throws(PKIError) -> [Certificate] {
        try PKIFileSystem.local.exists(directories.ca) ? Certificate.load(directories.ca) : []
    }

    private func current() throws(PKIError) -> Certificate? { try all().first }

    /// Throws unless a CA with this pin may enroll the host. An empty pin stands for a CA that does not exist yet.
    func check(pin: String, release: String) throws {
        let all = try all()
        guard let current = all.first, pin.isEmpty || !all.contains(where: { CAFingerprint.matches(pin, $0) }) else { return }
        guard !release.isEmpty else { throw alreadyEnrolledError(to: current) }
        try check(release: release)
    }

    func check(release: String) throws {
        do throws(EnrollmentTokens.Refusal) { try tokens.check(release, for: Self.tokenSubject, now: now) } catch {
            throw tokenError(error)
        }
    }

    /// Throws unless the host may trust `ca`. Replacing the pinned CA consumes a release token.
    func repin(to ca: Certificate, release: String) throws {
        let all = try all()
        guard let current = all.first, !all.contains(where: { $0.fingerprint == ca.fingerprint }) else { return }
        guard !release.isEmpty else { throw alreadyEnrolledError(to: current) }
        try redeem(release)
    }

    func redeem(_ release: String) throws {
        do throws(EnrollmentTokens.Refusal) { try tokens.redeem(release, for: Self.tokenSubject, now: now) } catch {
            throw tokenError(error)
        }
    }

    private func alreadyEnrolledError(to current: Certificate) -> JoinCommand.Refusal {
        JoinCommand.Refusal(
            description: """
                this host is already enrolled with the CA "\(current.commonName)" (\(CAFingerprint.of(current).prefix(23))...). Nothing \
                was changed.
                To manage its cluster from another machine, run there: \(Remedy.requestGrant(name: nil))
                To enroll it again, run on the machine that has this CA: \(Remedy.enroll(host: nil))
                If the host missed a routine rotation of that CA, run on this host: \(command)
                If it missed one for a compromise or a departure, reinstall it.
                If that CA is lost: \(Remedy.importRecoveryKit()), or \(Remedy.enroll(host: nil, .reclaiming)), or on this host: \(command)
                """)
    }

    private func tokenError(_ refusal: EnrollmentTokens.Refusal) -> JoinCommand.Refusal {
        let text =
            switch refusal {
            case .used: "has already been used"
            case .expired(let seconds): "expired \(CertificateExpiry.span(seconds)) ago"
            case .notValid, .otherHost: "was not created on this host"
            case .records(let reason): "cannot be checked: \(reason)"
            }
        return JoinCommand.Refusal(description: "the --release token \(text); create a new one on this host: \(command)")
    }

    /// Runs `covey agent release` and returns the exit code.
    func release() -> Int32 {
        do {
            guard let current = try current() else {
                TerminalOutput.problem("this host is not enrolled yet, so there is nothing to release", of: "agent release")
                return 3
            }
            tokens.removeExpired(now: now)
            let token = try tokens.create(for: Self.tokenSubject, lifetimeSeconds: Self.releaseSeconds, now: now)
            TerminalOutput.error(
                """
                This host is enrolled with the CA "\(current.commonName)". For \
                \(CertificateExpiry.span(Self.releaseSeconds)), this token allows one enrollment with another CA:
                \(Remedy.enroll(host: "HOST", .releasing)), or the same option of `covey agent join`.
                After that, the machine with the current CA can no longer manage this host. Its member keeps running.
                A host with member data or a running server can be enrolled only for the same cluster UID.

                """)
            if TerminalOutput.isJSONMode.isSet { TerminalOutput.json(["token": .string(token)]) } else { TerminalOutput.data(token + "\n") }
            return 0
        } catch {
            TerminalOutput.problem("\(error)", of: "agent release")
            return 1
        }
    }
}
