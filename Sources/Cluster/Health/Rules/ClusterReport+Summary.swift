// Summarizes the cluster's health in one sentence, for readers who do not know what a quorum is.

extension ClusterReport {
    package var summary: String {
        let serving =
            votersHealthy < voters
            ? "\(votersHealthy) of \(voters) members are serving"
            : voters == 1 ? "its only member is serving" : "all \(voters) members are serving"
        let margin: String =
            switch tolerance {
            case 0: voters == 1 ? "no other member can take over" : "if one more fails, the cluster stops"
            case 1: "the cluster survives the loss of any one of them"
            default: "the cluster survives the loss of any \(tolerance) of them"
            }
        return switch level {
        case _ where service == .readOnly: "Applications can read, but cannot write: the store is full."
        case _ where service == .unavailable && (level != .noQuorum || symptoms.contains { $0.code == .corruption }):
            "Applications cannot read or write."
        case .healthy: "The cluster is healthy: \(serving), and \(margin)."
        case .degraded: "The cluster is available but needs attention: \(serving), and \(margin)."
        case .atRisk where votersHealthy == voters: "The cluster is available but at risk, although \(serving)."
        case .atRisk: "The cluster is available but at risk: \(serving), and \(margin)."
        case .noQuorum: "The cluster has lost quorum: applications cannot write until more members are back."
        case .unknown where symptoms.contains { $0.code == .allPortsBlocked }: "Applications may be unable to connect, although \(serving)."
        case .unknown: "It is not known whether applications can read and write."
        }
    }
}
