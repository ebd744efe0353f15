// The list of all steps, roughly in the order in which a cluster needs them.

enum AgentStepRegistry {
    static let all: [any SynchronousStep.Type] = [

        // Certificates.
        GenerateKeysStep.self, InstallCertificatesStep.self, GenerateCAKeyStep.self,
        InstallIntermediateCAStep.self,
        UpdateTrustBundleStep.self,
        // The release.
        PrepareUploadStep.self, UploadChunkStep.self, InstallReleaseStep.self, ActivateReleaseStep.self, SetRollbackTargetStep.self,
        // The member.
        RenderFilesStep.self, ControlServerStep.self, QuarantineDataStep.self,
        // Backups.
        RequestBackupStep.self, StoreEncryptedCAsStep.self, RebootStep.self,
        // Data of the next timeline.
        ReceiveBackupStep.self, ActivateStagedDataStep.self, DiscardStagedDataStep.self, StopAPIServerStep.self, StartAPIServerStep.self,
    ]
    static let long: [any LongRunningStep.Type] = [
        ChangeClusterStep.self, StageRecoveryDataStep.self, ConvertDataStep.self, ObtainCertificatesStep.self,
    ]
}
