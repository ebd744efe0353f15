// Decides when a certificate is renewed and when to warn about its expiry. The caller supplies the time.
//
//     notBefore ------------------ due ---- begins -------- ending ---- notAfter
//                fresh              (each host a little later)   \ the last tenth

import CLI
import Inventory

package struct RenewalRules: Sendable, Equatable {
    package enum CertificateAge: Sendable, Equatable { case fresh, due, ending, expired }

    /// How long certificates are valid according to the inventory, in seconds.
    package var lifetime: Int64
    /// The fraction of a certificate's lifetime after which it is renewed.
    package var renewAt: Double
    /// The host's position in the inventory, from 0.
    package var hostIndex: Int
    package var count: Int

    package init(lifetime: Int64, renewAt: Double, place: Int, count: Int) {
        self.lifetime = lifetime
        self.renewAt = renewAt
        self.hostIndex = place
        self.count = count
    }

    package init(_ inventory: Inventory, _ host: String) {
        lifetime = inventory.leafLifetime / GoDuration.second
        renewAt = inventory.renewAt
        hostIndex = inventory.hosts.firstIndex { $0.name == host } ?? 0
        count = max(1, inventory.hosts.count)
    }

    /// When a certificate is due for renewal, in seconds since 1970. This is computed from `notAfter`, because `notBefore` is backdated to
    /// allow for clock skew. If the inventory's lifetime was shortened after the certificate was issued, the shorter one is used.
    package func due(_ notBefore: Int64, _ notAfter: Int64) -> Int64 {
        notAfter - Int64((Double(life(notBefore, notAfter)) * (1 - renewAt)).rounded())
    }

    /// When this host starts to renew. Renewals are staggered over a twentieth of the lifetime: each host has its own time slot, and the
    /// serial number selects a time within it.
    package func begins(_ notBefore: Int64, _ notAfter: Int64, serial: [UInt8]) -> Int64 {
        let life = Double(life(notBefore, notAfter))
        let spread = min(life * 0.05, life * (1 - renewAt) / 4)
        let jitter = Double(serial.last ?? 0) / 256
        return due(notBefore, notAfter) + Int64(spread * (Double(hostIndex) + jitter) / Double(count))
    }

    package func age(_ notBefore: Int64, _ notAfter: Int64, now: Int64) -> CertificateAge {
        if now >= notAfter { return .expired }
        if now >= notAfter - life(notBefore, notAfter) / 10 { return .ending }
        return now >= due(notBefore, notAfter) ? .due : .fresh
    }

    /// Whether renewal may start. It is postponed during an operator's operation or a pause, except in the last tenth of the lifetime.
    package func mayBegin(_ age: CertificateAge, isBusy: Bool) -> Bool { !isBusy || age == .ending || age == .expired }

    /// In seconds. Certificates are backdated by as much.
    package static let clockOffsetMax: Int64 = 300

    /// A wrong clock would issue certificates that the other members reject. Of two medians the smaller counts, so that one host with a
    /// wrong clock cannot stop the renewals of two others.
    /// `offsets` has the seconds by which this host's clock is ahead of each other host's; nil for a host that does not respond.
    /// Only a host that `hasPeers` needs a response.
    package static func clockProblem(_ offsets: [Int64?], hasPeers: Bool = true) -> String? {
        let sorted = offsets.compactMap(\.self).sorted()
        guard !sorted.isEmpty else { return hasPeers ? "no other agent responds, so this host's clock cannot be checked" : nil }
        let (low, high) = (sorted[(sorted.count - 1) / 2], sorted[sorted.count / 2])
        guard low > clockOffsetMax || high < -clockOffsetMax else { return nil }
        let offset = low > 0 ? "\(CertificateExpiry.span(low)) ahead of" : "\(CertificateExpiry.span(-high)) behind"
        return "this host's clock is \(offset) those of the other hosts; synchronize it"
    }

    private func life(_ notBefore: Int64, _ notAfter: Int64) -> Int64 { min(lifetime, notAfter - notBefore) }
}

/// The directories that hold certificates. They are named `tls-TIME-SERIAL`, and one of them is in use.
package enum TLSGenerations {
    package static let retentionSeconds: Int64 = 86_400

    package static func name(made: Int64, _ serial: String) -> String { "tls-\(made)-\(serial.prefix(8))" }

    package static func made(_ name: String) -> Int64? {
        let parts = name.split(separator: "-", omittingEmptySubsequences: false)
        return parts.count == 3 && parts[0] == "tls" ? Int64(parts[1]) : nil
    }

    /// The directories that have been unused for more than a day. A directory counts as unused from the creation of its successor or, if it
    /// has none, from its own creation.
    package static func old(_ names: [String], current: String, now: Int64) -> [String] {
        let known = names.compactMap { name in made(name).map { (name: name, made: $0) } }.sorted { $0.made < $1.made }
        return known.filter { one in
            let end = known.first { $0.made > one.made }?.made ?? one.made
            return one.name != current && now - end > retentionSeconds
        }.map(\.name)
    }
}
