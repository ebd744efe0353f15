// Per-client rate limits. A client is identified by its token's user, else its certificate's common name, else its address. Each client has
// a token bucket that refills within a second. An overdraft must be paid back before the next request is admitted.

import CLI
import GRPC
import Linux
import Primitives
import Transport

package struct ClientLimit: Sendable, Equatable {
    /// Requests per second. `bytes` is per second too.
    package var requests: UInt64?
    package var bytes: UInt64?
    /// The number of large ranges in progress at the same time.
    package var largeReads: UInt64?

    package init(requests: UInt64? = nil, bytes: UInt64? = nil, largeReads: UInt64? = nil) {
        self.requests = requests
        self.bytes = bytes
        self.largeReads = largeReads
    }
}

package struct ClientLimitRules: Sendable, Equatable {
    package var byName: [String: ClientLimit] = [:]
    /// The default limit, for each client that is not in `byName`.
    package var defaultLimit: ClientLimit?

    package init() {}

    /// Parses the value of --client-limits: `batch requests=100 bytes=20MB reads=2, * requests=5000`.
    package init(_ entries: [String]) throws(ParseError) {
        for entry in entries {
            let words = entry.split(separator: " ").map(String.init)
            let name = words.prefix { !$0.contains("=") }.joined(separator: " ")
            guard !name.isEmpty, words.last?.contains("=") == true else {
                throw ParseError("\"\(entry)\" is not a limit; expected a form like: NAME requests=100")
            }
            var limit = ClientLimit()
            for word in words.drop(while: { !$0.contains("=") }) {
                let mark = word.firstIndex(of: "=") ?? word.endIndex
                let (key, value) = (word[..<mark], String(word[mark...].dropFirst()))
                switch key {
                case "requests": limit.requests = try Self.number(UInt64(value), word)
                case "bytes": limit.bytes = try Self.number(SizeLiteral.parse(value).map { UInt64($0) }, word)
                case "reads": limit.largeReads = try Self.number(UInt64(value), word)
                default: throw ParseError("\"\(word)\" is not a limit; expected requests=, bytes= or reads=")
                }
            }
            guard name == "*" ? defaultLimit == nil : byName[name] == nil else { throw ParseError("\(name) has two limits") }
            if name == "*" { defaultLimit = limit } else { byName[name] = limit }
        }
    }

    package struct ParseError: Error, Equatable, CustomStringConvertible {
        package var description: String
        init(_ description: String) { self.description = description }
    }

    private static func number(_ value: UInt64?, _ word: String) throws(ParseError) -> UInt64 {
        guard let value, value > 0 else { throw ParseError("\"\(word)\" must have a positive value") }
        return value
    }

    package var isEmpty: Bool { byName.isEmpty && defaultLimit == nil }
    func limit(for client: String) -> ClientLimit? { byName[client] ?? defaultLimit }
}

struct ClientRateBuckets {
    private struct Account: Hashable {
        var client: String
        var isProbe: Bool
    }

    private struct TokenBucket {
        /// The remaining requests and bytes. `bytes` is negative while the client is over its limit.
        var requests: Double
        var bytes: Double
        var at: UInt64
    }

    /// Above this size, clients that have been idle for a second are evicted, once per second. A client that does not fit in the table is
    /// not limited.
    private static let clientsMax = 10_000

    let rules: ClientLimitRules
    private var budgets: [Account: TokenBucket] = [:]
    private var sweptAt: UInt64 = 0

    init(_ rules: ClientLimitRules) { self.rules = rules }

    /// Charges one request, plus the bytes transferred on the client's connection since its previous request. Returns nil if the request is
    /// admitted, otherwise the error for the client. Probes have a budget of their own, of the same size.
    /// `ofRequest` of those bytes count only if the request is admitted. Otherwise a client that retries would never pay off its debt.
    mutating func charge(_ client: String, isProbe: Bool = false, bytes: UInt64, ofRequest: UInt64 = 0, now: UInt64) -> GRPCStatus? {
        guard let limit = rules.limit(for: client) else { return nil }
        let account = Account(client: client, isProbe: isProbe)
        var budget = budgets[account] ?? TokenBucket(requests: Double(limit.requests ?? 0), bytes: Double(limit.bytes ?? 0), at: now)
        let seconds = Double(now &- budget.at) / 1e9
        budget.at = now
        var refusal: GRPCStatus?
        let own = min(ofRequest, bytes)
        if let most = limit.requests {
            budget.requests = min(Double(most), budget.requests + Double(most) * seconds)
            if budget.requests < 1 { refusal = Self.refusal(client, "\(most) requests a second") }
        }
        if let most = limit.bytes {
            budget.bytes = min(Double(most), budget.bytes + Double(most) * seconds) - Double(bytes - own)
            if budget.bytes < 0 { refusal = Self.refusal(client, "\(most) bytes a second") }
        }
        if refusal == nil {
            budget.requests -= 1
            budget.bytes -= Double(own)
        }
        if budgets.count >= Self.clientsMax, now &- sweptAt >= 1_000_000_000 {
            sweptAt = now
            budgets = budgets.filter { now &- $0.value.at < 1_000_000_000 }
        }
        if budgets.count < Self.clientsMax || budgets[account] != nil { budgets[account] = budget }
        return refusal
    }

    func admitLargeRead(_ client: String, underWay count: Int) throws(GRPCStatus) {
        guard let most = rules.limit(for: client)?.largeReads, count >= most else { return }
        throw Self.refusal(client, "\(most) large reads at a time")
    }

    /// The error for a client over its limit. Its status code is one that clients retry.
    private static func refusal(_ client: String, _ limit: String) -> GRPCStatus {
        GRPCStatus(.unavailable, "covey: too many requests: \(client) may make \(limit)")
    }
}
