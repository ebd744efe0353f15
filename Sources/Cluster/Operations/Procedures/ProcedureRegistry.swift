// The procedures that `covey op resume` can continue. (Changes of the cluster itself are `ApplyProcedure`.)

package enum ProcedureRegistry {
    private static let all: [any Procedure.Type] = [
        RollingRestart.self, MoveLeaderProcedure.self, CertificateRenewal.self, CertificateRepair.self, CADistribution.self,
        CARotationProcedure.self, UpgradeProcedure.self, RollbackProcedure.self, UpgradeFinalization.self, EngineMigration.self,
        AdoptionProcedure.self,
        QuorumLossRecovery.self, ClusterRestore.self,
    ]

    /// Nil for operations that are given up and started anew when they stopped midway.
    package static func procedure(_ kind: String, recorded arguments: [String]) -> (any Procedure)? {
        all.first { $0.kind == kind }?.init(recorded: arguments)
    }
}

extension [String] {
    /// The recorded arguments without the options.
    package var words: [String] { filter { !$0.hasPrefix("--") } }
}
