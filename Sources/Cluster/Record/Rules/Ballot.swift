// Ballots, the identities that sign them, and the interface to the signature algorithm.

import AgentProtocol
import Protobuf

/// An operator or an agent, named by the common name in its certificate.
package enum Principal: Sendable, Hashable, CustomStringConvertible {
    /// The name is empty for the operator who holds the CA keys.
    case `operator`(String)
    case agent(host: String)

    package init?(commonName: String) {
        if commonName == "operator" {
            self = .operator("")
        } else if commonName.hasPrefix("operator:") {
            self = .operator(String(commonName.dropFirst("operator:".count)))
        } else if commonName.hasPrefix("agent:") {
            self = .agent(host: String(commonName.dropFirst("agent:".count)))
        } else {
            return nil
        }
    }

    /// The common name.
    package var description: String {
        switch self {
        case .operator(let name): name.isEmpty ? "operator" : "operator:\(name)"
        case .agent(let host): "agent:\(host)"
        }
    }

    package var isOperator: Bool { if case .operator = self { true } else { false } }
}

package struct RecordError: Error, Equatable, CustomStringConvertible {
    package var description: String

    package init(_ description: String) { self.description = description }
}

package struct Signer: Sendable {
    package var principal: Principal
    /// Of its certificate.
    package var serial: String
    /// According to this machine's clock.
    package var hasExpired: Bool

    package init(_ principal: Principal, serial: String, hasExpired: Bool = false) {
        self.principal = principal
        self.serial = serial
        self.hasExpired = hasExpired
    }
}

/// Signs with this process's identity, and verifies signatures against the cluster's agent CA.
package protocol SignatureScheme: Sendable {
    var principal: Principal { get }
    func sign(_ message: [UInt8]) throws(RecordError) -> AgentPB.Signature
    /// Nil if the signature is invalid. Dates do not make it so, because records outlive certificates, and clocks can be wrong.
    func signer(of signature: AgentPB.Signature, over message: [UInt8]) -> Signer?
}

extension AgentPB.Ballot: Comparable {
    package static func < (a: Self, b: Self) -> Bool { (a.era, a.epoch, a.round, a.nonce) < (b.era, b.epoch, b.round, b.nonce) }

    package func isSameEpoch(as other: Self) -> Bool { (era, epoch) == (other.era, other.epoch) }

    /// The next higher ballot that `coordinator` may use.
    package func successor(for coordinator: Principal, nonce: UInt64) -> Self {
        guard coordinator.isOperator else { return nextRound(for: coordinator, nonce: nonce) }
        return Self(epoch: min(epoch, .max - 1) + 1, nonce: nonce, coordinator: coordinator.description, era: era)
    }

    package func nextRound(for coordinator: Principal, nonce: UInt64) -> Self {
        Self(epoch: epoch, round: min(round, .max - 1) + 1, nonce: nonce, coordinator: coordinator.description, era: era)
    }

    package func signed(by scheme: any SignatureScheme, uid: String) throws(RecordError) -> AgentPB.SignedBallot {
        AgentPB.SignedBallot(ballot: self, signature: try scheme.sign(message(uid)))
    }

    func message(_ uid: String) -> [UInt8] { Array("covey ballot \(uid)\0".utf8) + encoded() }
}
