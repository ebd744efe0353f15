// One member of a local cluster, as the process that runs it sees it.

import Glibc
import Inventory
import Linux
import Planner

final class LocalMember {
    enum Phase: Equatable {
        case stopped
        case running(SupervisedProcess)
        /// The process ended by itself, and a timer will restart it.
        case waiting
    }

    let host: Inventory.Host
    let arguments: [String]
    let log: String
    var phase = Phase.stopped
    /// The start of the current or last run, in monotonic nanoseconds.
    var startedAt: UInt64 = 0
    /// The end of the log file when the current or last run began.
    var logOffset: Int64 = 0
    var policy = RestartPolicy()
    var view: MemberView?
    /// The health that was last reported, so that each change is reported once.
    var loggedHealth: MemberView.Health?

    init(_ host: Inventory.Host, words: [String], log: String) {
        self.host = host
        self.arguments = words
        self.log = log
    }

    var process: SupervisedProcess? { if case .running(let process) = phase { process } else { nil } }
    var isHealthy: Bool { process != nil && view?.isHealthy == true }
    var isLeader: Bool { process != nil && view?.facts?.isLeader == true }
}
