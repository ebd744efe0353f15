// The procedures that `covey op resume` can continue.

import Operations

package enum ProcedureRegistry {
    package static let all: [any Procedure.Type] = [
        ApplyProcedure.self, RollingRestart.self, MoveLeaderProcedure.self, CertificateRenewal.self, CADistribution.self,
        UpgradeProcedure.self, RollbackProcedure.self, UpgradeFinalization.self, EngineMigration.self, AdoptionProcedure.self,
        DisasterRecovery.self,
        HostEviction.self, ClusterDecommission.self, HostDrain.self, HostReboot.self, CARotationProcedure.self,
    ]
}
