// Tracks which clients connected to this member with a certificate, and which CA issued it. Before a CA is removed, the operator must know
// that no client still depends on it, and only members can observe that.
//
// There is one entry for each certificate and address. The table is bounded. Evicting an entry advances `completeSince`, the time since
// which the table is known to list every client. The certificate of an open connection is always listed.

import JSON
import Primitives
import Transport

package struct ClientCertificateTracker: Sendable {
    package static let entriesMax = 4_096
    /// The address of the connections that found the table full. They get one more entry for each certificate.
    package static let otherAddresses = "other addresses"

    package struct Entry: Sendable, Equatable {
        package var certificate: VerifiedClientCertificate
        /// The client's address without the port.
        package var host: String
        /// How many connections are open now.
        package var open: Int
        /// When the newest connection began or the last one ended, in seconds since 1970.
        package var last: Int64
    }

    private struct ClientIdentity: Hashable, Sendable {
        var ca: String
        var subject: String
        var host: String
        var serial: [UInt8]
        var isProbe: Bool

        init(_ certificate: VerifiedClientCertificate, _ host: String) {
            ca = certificate.ca
            subject = certificate.subject
            serial = certificate.serial
            isProbe = certificate.isProbe
            self.host = host
        }
    }

    /// The table contains every client since this time, in seconds since 1970.
    package private(set) var completeSince: Int64
    /// Open connections refer to their entries by index, so free places are reused instead of removed.
    private var entries: [Entry?] = []
    private var free: [Int] = []
    private var entryIndexes: [ClientIdentity: Int] = [:]

    /// The common names of the certificates with which the JSON gateway was called.
    private var gatewayUsers: Set<String> = []

    package init(since now: Int64) { completeSince = now }

    /// Returns the entry's index.
    package mutating func began(_ certificate: VerifiedClientCertificate, from host: String, at now: Int64) -> Int {
        let key = ClientIdentity(certificate, host)
        if let place = entryIndexes[key] {
            entries[place]?.certificate = certificate
            entries[place]?.open += 1
            entries[place]?.last = now
            return place
        }
        if entryIndexes.count >= Self.entriesMax { evictOldest() }
        if entryIndexes.count >= Self.entriesMax, host != Self.otherAddresses {
            completeSince = now + 1
            return began(certificate, from: Self.otherAddresses, at: now)
        }
        let entry = Entry(certificate: certificate, host: host, open: 1, last: now)
        let place: Int
        if let reused = free.popLast() {
            entries[reused] = entry
            place = reused
        } else {
            place = entries.count
            entries.append(entry)
        }
        entryIndexes[key] = place
        return place
    }

    package mutating func ended(_ number: Int, at now: Int64) {
        invariant(entries[number].map { $0.open > 0 } == true, "entry \(number) of client certificates has no open connection")
        entries[number]?.open -= 1
        entries[number]?.last = now
    }

    package mutating func usedGateway(_ commonName: String) { if gatewayUsers.count < Self.entriesMax { gatewayUsers.insert(commonName) } }

    private mutating func evictOldest() {
        let oldest = entryIndexes.values.filter { entries[$0]?.open == 0 }.min {
            (entries[$0]?.last ?? 0, $0) < (entries[$1]?.last ?? 0, $1)
        }
        guard let oldest, let entry = entries[oldest] else { return }
        entryIndexes[ClientIdentity(entry.certificate, entry.host)] = nil
        entries[oldest] = nil
        free.append(oldest)
        completeSince = max(completeSince, entry.last + 1)
    }

    /// All entries, sorted by CA, subject and address.
    package var all: [Entry] {
        entryIndexes.sorted { ($0.key.ca, $0.key.subject, $0.key.host) < ($1.key.ca, $1.key.subject, $1.key.host) }
            .compactMap { entries[$0.value] }
    }

    /// The number of clients by the CA that issued their certificates: those of the last day, and those connected now.
    package func counts(at now: Int64) -> [String: (recent: Int, open: Int)] {
        var counts: [String: (recent: Int, open: Int)] = [:]
        for entry in all where entry.open > 0 || now - entry.last < 86_400 {
            counts[entry.certificate.ca, default: (0, 0)].recent += 1
            if entry.open > 0 { counts[entry.certificate.ca, default: (0, 0)].open += 1 }
        }
        return counts
    }

    /// The list for operators. `asker` is the requesting operator's address, so that they can recognize their own connection.
    package func json(at now: Int64, for asker: String) -> JSONValue {
        .object([
            .init("now", .number(now)), .init("completeSince", .number(completeSince)), .init("requester", .string(asker)),
            .init("gatewayUsers", .array(gatewayUsers.sorted().map { .string($0) })),
            .init(
                "clients",
                .array(
                    all.map { entry in
                        .object([
                            .init("ca", .string(entry.certificate.ca)), .init("subject", .string(entry.certificate.subject)),
                            .init("issuer", .string(entry.certificate.issuer)), .init("notAfter", .number(entry.certificate.notAfter)),
                            .init("address", .string(entry.host)), .init("open", .number(entry.open)), .init("last", .number(entry.last)),
                            .init("serial", .string(Hexadecimal.encode(entry.certificate.serial))),
                            .init("notBefore", .number(entry.certificate.notBefore)), .init("isProbe", .bool(entry.certificate.isProbe)),
                        ])
                    })),
        ])
    }
}
