// Authorizes every request for the status page. There are three modes:
//
//     local          any client, but only with a loopback Host header, which prevents DNS rebinding
//     link           the first browser to open a one-time link, which then gets a session cookie and a token
//     certificate    clients with a certificate that the host accepts

import Crypto
import HTTP1
import Inventory
import Primitives
import Transport

package final class StatusPageAccess {
    package enum Rule {
        case thisMachine
        case link
        /// Returns why a peer is refused, or nil to admit it.
        case certificate((PeerIdentity) -> String?)
    }

    enum Verdict: Equatable {
        case allowed
        case refused(Int, String)
        /// The browser opened the one-time link. It authenticates with this cookie and token from now on.
        case newSession(cookie: String, token: String)
    }

    static let linkPath = "/open"
    private static let linkSeconds: UInt64 = 600

    private let rule: Rule
    private let port: Int
    /// The secret in the link; nil after the link was opened.
    private var ticket: [UInt8]?
    private var session: [UInt8]?
    /// Browsers send the cookie to every port of this machine, including those of other users. The page keeps this second secret in storage
    /// that only its own origin can read.
    private let token = Hexadecimal.encode(SecureRandom.bytes(24))
    private let madeAt: UInt64

    /// `port`: the port of the page. The cookie's name contains it, because browsers do not separate cookies by port.
    package init(_ rule: Rule, port: Int, now: UInt64) {
        self.rule = rule
        self.port = port
        madeAt = now
        if case .link = rule { ticket = Array(Hexadecimal.encode(SecureRandom.bytes(24)).utf8) }
    }

    /// The address to open in a browser, including the ticket if there is one.
    package func address(_ host: String) -> String {
        let base = "http://\(AddressText.inURL(host)):\(port)"
        return ticket.map { "\(base)\(Self.linkPath)?ticket=\(String(decoding: $0, as: UTF8.self))" } ?? base + "/"
    }

    /// Whether only the person who started this process is admitted.
    var isPersonal: Bool { if case .link = rule { true } else { false } }

    func authorize(_ request: HTTPRequest, _ peer: PeerIdentity, now: UInt64) -> Verdict {
        if case .certificate(let objection) = rule { return objection(peer).map { .refused(403, $0) } ?? .allowed }
        guard let host = request.header("host"), Self.isThisMachine(host) else {
            return .refused(421, "this page is only served locally; open it as http://127.0.0.1:\(port)/")
        }
        guard case .link = rule else { return .allowed }
        if let session, ConstantTimeComparison.equal(session, cookie(request)) {
            let hasToken = ConstantTimeComparison.equal(Array(token.utf8), Array((request.queryValues("token").first ?? "").utf8))
            // These two paths return no data.
            if hasToken || request.path == "/" || request.path == Self.linkPath { return .allowed }
        }
        guard request.path == Self.linkPath else {
            return .refused(403, "open this page with the link that `covey ui` prints; it works once")
        }
        guard let wanted = ticket, now &- madeAt < Self.linkSeconds * 1_000_000_000,
            ConstantTimeComparison.equal(wanted, Array((request.queryValues("ticket").first ?? "").utf8))
        else { return .refused(403, "this link has already been used or has expired; `covey ui` prints a new one") }
        ticket = nil
        let made = Hexadecimal.encode(SecureRandom.bytes(24))
        session = Array(made.utf8)
        return .newSession(cookie: "\(cookieName)=\(made); HttpOnly; SameSite=Lax; Path=/", token: token)
    }

    private var cookieName: String { "covey-\(port)" }

    private func cookie(_ request: HTTPRequest) -> [UInt8] {
        let pairs = request.headers.filter { $0.name == "cookie" }.flatMap { $0.value.split(separator: ";") }
        let prefix = cookieName + "="
        return pairs.lazy.map { $0.drop { $0 == " " } }.first { $0.hasPrefix(prefix) }.map { Array($0.dropFirst(prefix.count).utf8) } ?? []
    }

    /// Checks the host name in the request, which may include a port.
    private static func isThisMachine(_ host: String) -> Bool {
        if host.hasPrefix("[") { return host == "[::1]" || host.hasPrefix("[::1]:") }
        return AddressText.isLoopback(String(host.prefix { $0 != ":" }).lowercased())
    }
}
