// The list of all steps, roughly in the order in which a cluster needs them. Each names the call that serves it.

enum AgentStepRegistry {
    static let all: [any SynchronousStep.Type] = [
        WriteLedgerStep.self,
        // Certificates.
        GenerateKeysStep.self, InstallCertificatesStep.self, RevokeCertificatesStep.self, GenerateCAKeyStep.self,
        InstallIntermediateCAStep.self,
        UpdateTrustBundleStep.self,
        // The program.
        PrepareUploadStep.self, UploadChunkStep.self, InstallReleaseStep.self, ActivateReleaseStep.self, SetRollbackTargetStep.self,
        // The member.
        RenderFilesStep.self, ControlServerStep.self, QuarantineDataStep.self,
        // Backups.
        RequestBackupStep.self, StoreEncryptedCAsStep.self,
        // Data of the next incarnation.
        ReceiveBackupStep.self, ActivateStagedDataStep.self, DiscardStagedDataStep.self, StopAPIServerStep.self, StartAPIServerStep.self,
    ]
    static let long: [any LongRunningStep.Type] = [ObtainCertificatesStep.self, StageRecoveryDataStep.self, ConvertDataStep.self]
}
