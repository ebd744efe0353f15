// Computes member and cluster ids (docs/spec/consensus.md#ids). Members that compute different ids from the same flags would never
// find each other, so the arithmetic must match etcd's to the bit.

import Digest
import Primitives

extension MemberID {
    /// Computes a member ID as etcd does, from the peer URLs and a salt. The salt is the cluster token at bootstrap, or the Unix time in
    /// seconds for a member added later.
    package init(peerURLs: [String], salt: String) {
        let sorted = peerURLs.map { Bytes($0.utf8) }.sorted(by: precedes)
        let digest = SHA1Digest.hash(sorted.flatMap { $0 } + Bytes(salt.utf8))
        self.init(digest.prefix(8).reduce(0) { $0 << 8 | UInt64($1) })
    }

    package static func atBootstrap(peerURLs: [String], token: String) -> MemberID {
        MemberID(peerURLs: peerURLs, salt: token)
    }

    package static func added(peerURLs: [String], unixTime: Int64) -> MemberID {
        MemberID(peerURLs: peerURLs, salt: String(unixTime))
    }

    /// Reads 1 to 16 hexadecimal digits.
    package init?(hexadecimal text: some StringProtocol) {
        guard (1...16).contains(text.utf8.count), !text.hasPrefix("+"), !text.hasPrefix("-"),
            let number = UInt64(text, radix: 16)
        else { return nil }
        self.init(number)
    }
}

extension ClusterID {
    /// Computes the id from the members of a new cluster. It never changes afterwards.
    package init(bootstrapMembers: [MemberID]) {
        let digest = SHA1Digest.hash(bootstrapMembers.sorted().flatMap { bigEndian($0.rawValue) })
        self.init(digest.prefix(8).reduce(0) { $0 << 8 | UInt64($1) })
    }
}
