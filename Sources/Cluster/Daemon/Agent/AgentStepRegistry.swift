// The lists of all steps and queries.

enum AgentStepRegistry {
    static let all: [any SynchronousStep.Type] = [
        // Certificates.
        GenerateKeysStep.self, InstallCertificatesStep.self, GenerateCAKeyStep.self,
        InstallIntermediateCAStep.self,
        UpdateTrustBundleStep.self,
        // The release.
        PrepareUploadStep.self, UploadChunkStep.self, InstallReleaseStep.self, ActivateReleaseStep.self, SetRollbackTargetStep.self,
        ReplaceAgentStep.self,
        // The member.
        RenderFilesStep.self, ControlServerStep.self, QuarantineDataStep.self,
        // Backups.
        RequestBackupStep.self, StoreEncryptedCAsStep.self, RebootStep.self,
        // Data of the next timeline.
        ReceiveBackupStep.self, ActivateStagedDataStep.self, DiscardStagedDataStep.self,
    ]
    static let long: [any LongRunningStep.Type] = [
        ChangeClusterStep.self, StageRecoveryDataStep.self, ConvertDataStep.self, ObtainCertificatesStep.self,
    ]
}

enum AgentQueryRegistry {
    static let all: [any AgentQuery.Type] = [
        DescribeQuery.self, ObserveQuery.self, PromiseHandler.self, AcceptHandler.self, EndorseHandler.self, RecordQuery.self,
        MemberProbeQuery.self, MemberHashQuery.self, MemberPageQuery.self, QuarantineQuery.self, AuditLogQuery.self,
        HandshakeQuery.self, BackupReportQuery.self, OfflineStateQuery.self, TrustedCAsQuery.self, RollbackTargetQuery.self,
        LogQuery.self, MetricsHistoryQuery.self, AccessLogQuery.self, OperationProgressHandler.self,
        BackupFileQuery.self, BackupWriterQuery.self, ReleaseChunkQuery.self,
    ]
}
