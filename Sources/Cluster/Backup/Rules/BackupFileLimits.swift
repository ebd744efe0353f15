import AgentProtocol

/// A shorter response is the last one.
extension AgentPB.GetBackupFilesResponse {
    package static let chunkBytes = 1 << 20
    package static let pageFiles = 5_000
}
