// Sums up the verdict in one sentence, for readers who do not know what a quorum is.

extension ClusterReport {
    package var summary: String {
        let serving =
            votersHealthy < voters
            ? "\(votersHealthy) of \(voters) members serve" : voters == 1 ? "its only member serves" : "all \(voters) members serve"
        let margin: String =
            switch tolerance {
            case 0: voters == 1 ? "no other member can take over" : "if one more fails, the cluster stops"
            case 1: "the cluster survives the loss of any one of them"
            default: "the cluster survives the loss of any \(tolerance) of them"
            }
        return switch level {
        case .healthy: "Everything is well: \(serving), and \(margin)."
        case .degraded: "The cluster works, but something needs attention: \(serving), and \(margin)."
        case .atRisk where votersHealthy == voters: "The cluster works, but something endangers it: \(serving) now."
        case .atRisk: "The cluster works, but is in danger: \(serving), and \(margin)."
        case .noQuorum: "The cluster has stopped: nothing can be written until more members are back."
        case .unknown: "The state of the cluster is not known."
        }
    }
}
