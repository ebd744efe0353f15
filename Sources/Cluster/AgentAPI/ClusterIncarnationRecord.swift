// Records that one incarnation of a cluster replaced another, after a recovery or a restore. Hosts that were away come back with
// members of the old incarnation, and enough of them would start serving again. The new ledger therefore names the incarnations it
// replaced, and an agent that finds its own among them stops its server.
//
// An agent alone must not be able to stop the members of others, so its word is not enough. The operator signs the record, and the
// agents' authority has certified the operator.

import Crypto
import JSON
import Planner
import Primitives

package enum ClusterIncarnationRecord {
    private static let algorithm = JWTAlgorithm.es256

    /// `own`: the identity that the operator uses with agents.
    package static func signReplacement(
        _ token: String, by next: String, cluster: String, at time: Int64, _ own: TLSCredentials
    ) throws(PKIError) -> Ledger.PreviousIncarnation {
        let payload = JSONValue.object([
            .init("cluster", .string(cluster)), .init("ended", .string(token)), .init("successor", .string(next)),
            .init("time", .number(time)),
        ])
        let signer = try JWTSigner(algorithm, .pair(PrivateKey.load(own.key)))
        return Ledger.PreviousIncarnation(
            token: token, notice: String(decoding: try signer.sign(payload: Array(payload.text().utf8)), as: UTF8.self),
            certificate: String(decoding: try PKIFileSystem.read(own.certificate), as: UTF8.self))
    }

    /// The serial number of the operator who signed it; nil when nobody with that right did.
    package static func verifiedSigner(_ one: Ledger.PreviousIncarnation, cluster: String, ca: [Certificate]) -> String? {
        // An unreadable notice counts as unsigned.
        guard let leaf = try? Certificate.chain(pem: Array(one.certificate.utf8)).first,
            let verifier = try? JWTVerifier(algorithm, .pair(leaf.publicKey)), let payload = verifier.verify(Array(one.notice.utf8)),
            let json = try? JSONValue(parsing: payload), json["cluster"]?.string == cluster, json["ended"]?.string == one.token,
            let time = json["time"]?.int64
        else { return nil }
        // The certificate must come from the authority itself. A holder may certify agents, but not operators.
        guard leaf.commonName == "operator" || leaf.commonName.hasPrefix("operator:"),
            ca.contains(where: { $0.subject == leaf.issuer }),
            CertificateChainVerifier.verificationError([leaf], trusted: ca, usages: [.client], at: time) == nil
        else { return nil }
        return Hexadecimal.encode(leaf.serial)
    }
}

/// A question between agents: which incarnations did this cluster replace, according to the ledger on that host?
package struct IncarnationHistoryRequest: ParameterlessCommand {
    package static let name = "predecessors"
    package init() {}
}
