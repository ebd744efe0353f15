// Enforces the store's size limit, and raises the NOSPACE alarm.

import GRPC
import MVCC
import Primitives
import Protobuf
import StateMachine
import Telemetry

package final class SpaceQuota: ReplicaPart {
    private let proposals: Proposals
    private let reads: Reads
    private let maintenance: StoreMaintenance
    private let catchUp: CatchUpTracker
    private var isAlarmProposed = false
    /// The cost of a write that did not fit, in a state that may be the cluster's past.
    private var unconfirmedCost: Int?
    private var isConfirming = false
    /// Until when the store may still be read for a snapshot that was being sent to a member.
    private var transferUntil: UInt64 = 0

    init(_ context: ReplicaContext, _ proposals: Proposals, _ reads: Reads, _ maintenance: StoreMaintenance, _ catchUp: CatchUpTracker) {
        self.proposals = proposals
        self.reads = reads
        self.maintenance = maintenance
        self.catchUp = catchUp
        super.init(context)
    }

    /// Refuses a write that would exceed the quota. The first refusal raises the alarm.
    package func check(_ cost: Int) throws(GRPCStatus) {
        guard cost > 0, !fits(cost) else { return }
        guard catchUp.stage != .behind else { throw CatchUpTracker.refusal }
        if catchUp.stage == .current { raiseAlarm() } else { unconfirmedCost = cost }
        throw EtcdError.noSpace
    }

    /// Whether a tenth more data would exceed the quota.
    package var isAlmostFull: Bool { !fits(store.usedBytes / 10) }

    /// Several writes that fit on their own may together have exceeded the quota. Only writes raise the alarm, so after it was disarmed it
    /// stays off until the next one.
    func checkAfterWrite() { if !state.alarms.isOutOfSpace, !fits(1) { unconfirmedCost = 1 } }

    /// Raises the alarm if the store is still full in the present. Any entry may be old, and its successors may have freed the space.
    func raiseAlarmIfConfirmed() {
        guard unconfirmedCost != nil, !isConfirming, catchUp.stage == .current else { return }
        isConfirming = true
        reads.linearizable { [unowned self] failure in
            guard failure == nil else { return isConfirming = false }
            do {
                try maintenance.whenCompacted { [unowned self] in
                    isConfirming = false
                    if let cost = unconfirmedCost.take(), !fits(cost) { raiseAlarm() }
                }
            } catch { isConfirming = false }
        }
    }

    /// Called at each heartbeat while snapshots are being sent. A slow receiver must not raise the alarm for everybody, so the pages that
    /// they pin get a quota of their own. When that is used up too, the transfers are cancelled.
    func limitTransfers() {
        transferUntil = loop.now + settings.requestTimeout
        guard let quota = settings.quotaBytes, pinnedGrowth > quota else { return }
        transport?.cancelSnapshots("the member reads its snapshot so slowly that the store has grown by its quota meanwhile")
    }

    /// Pages that an open read pins first take the room that compression has saved.
    private var pinnedGrowth: Int {
        let pinned = store.pinnedBytes
        return pinned > 0 ? max(0, pinned - store.savedBytes) : 0
    }

    /// Freed pages count as free space without a defragmentation. Pages pinned by an open read do not, because the file grows by that much.
    private func fits(_ cost: Int) -> Bool {
        let growth = loop.now < transferUntil ? 0 : pinnedGrowth
        return QuotaCost.fits(cost: cost, allocatedBytes: store.usedBytes + growth, quota: settings.quotaBytes)
    }

    private func raiseAlarm() {
        let own = identity.member.rawValue
        guard !isAlarmProposed, !state.alarms.list(.nospace).contains(where: { $0.member == own }) else { return }
        isAlarmProposed = true
        proposals.add(
            AlarmRequest(action: .activate, memberID: own, alarm: .nospace), .body { [unowned self] _ in isAlarmProposed = false })
        loop.iterateAgain()
    }

    func alarmsChanged() {
        unconfirmedCost = nil
        for alarm in state.alarms.list() {
            journal(
                .warn, .alarmRaised,
                [("alarm", alarm.type == .nospace ? "NOSPACE" : "CORRUPT"), ("member-id", "\(MemberID(alarm.member))")])
        }
    }
}
