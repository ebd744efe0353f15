// Remembers which authority a host belongs to. Once enrolled, a host refuses every other authority. Otherwise a fresh checkout of
// the inventory could create new authorities and take over a living cluster, host by host, while every command reports success.
//
// To change the authority, root runs `covey agent release` on the host itself. It prints a token that admits one other authority,
// once, within a quarter of an hour.

import Certificates
import Crypto
import Glibc
import Host
import JSON
import Linux
import Operations
import Planner
import Primitives

struct Allegiance {
    let folders: AgentFolders

    static let releaseSeconds: Int64 = 900
    /// A release token is for this host, whatever name it gets later.
    private static let here = "this host"

    init(_ folders: AgentFolders) { self.folders = folders }

    private var tokens: EnrolmentTokens { EnrolmentTokens(folder: folders.identity + "/releases") }
    private var now: Int64 { Int64(Clock.wall() / 1_000_000_000) }

    /// The authorities to which the host belongs: none if it was never enrolled, two while one replaces the other.
    private func all() throws(PKIError) -> [Certificate] {
        FileSystem.exists(folders.authority) ? try Certificate.load(folders.authority) : []
    }

    private func current() throws(PKIError) -> Certificate? { try all().first }

    /// Checks whether an authority with this pin may have the host. An empty pin stands for an authority that does not exist yet.
    func check(pin: String, release: String) throws {
        let all = try all()
        guard let current = all.first, pin.isEmpty || !all.contains(where: { AuthorityPin.matches(pin, $0) }) else { return }
        guard !release.isEmpty else { throw belongs(to: current) }
        do throws(EnrolmentTokens.Refusal) { try tokens.check(release, for: Self.here, now: now) } catch { throw refused(error) }
    }

    /// The moment it changes hands.
    func change(to authority: Certificate, release: String) throws {
        let all = try all()
        guard let current = all.first, !all.contains(where: { $0.fingerprint == authority.fingerprint }) else { return }
        guard !release.isEmpty else { throw belongs(to: current) }
        do throws(EnrolmentTokens.Refusal) { try tokens.redeem(release, for: Self.here, now: now) } catch { throw refused(error) }
    }

    private func belongs(to current: Certificate) -> JoinCommand.Refused {
        JoinCommand.Refused(
            description: """
                this host is already enrolled with the CA "\(current.commonName)" (\(AuthorityPin.of(current).prefix(23))...). Nothing \
                was changed.
                To manage its cluster from another machine, run there: covey operator request
                To enroll it again, run on the machine that has this CA: covey enroll
                If that CA is lost, run on this host to allow another one: covey agent release
                """)
    }

    private func refused(_ refusal: EnrolmentTokens.Refusal) -> JoinCommand.Refused {
        let text =
            switch refusal {
            case .used: "has already been used"
            case .expired(let seconds): "expired \(CertificateNews.span(seconds)) ago"
            case .notValid, .otherHost: "was not created on this host"
            case .records(let reason): "cannot be checked: \(reason)"
            }
        return JoinCommand.Refused(description: "the --release token \(text); create a new one on this host: covey agent release")
    }

    /// Runs `covey agent release` and returns the exit code.
    func release() -> Int32 {
        do {
            guard let current = try current() else {
                Output.problem("this host is not enrolled yet, so there is nothing to release", of: "agent release")
                return 3
            }
            tokens.removeOld(now: now)
            let token = try tokens.make(for: Self.here, lifetimeSeconds: Self.releaseSeconds, now: now)
            Output.error(
                """
                This host is enrolled with the CA "\(current.commonName)". For \(CertificateNews.span(Self.releaseSeconds)), this token \
                allows one enrollment with another CA:
                covey enroll HOST --release TOKEN, or covey agent join ... --release TOKEN.
                After that, the machine with the current CA can no longer manage this host. Its members keep running.

                """)
            if Output.isForPrograms.isMarked { Output.json(["token": .string(token)]) } else { Output.data(token + "\n") }
            return 0
        } catch {
            Output.problem("\(error)", of: "agent release")
            return 1
        }
    }
}
