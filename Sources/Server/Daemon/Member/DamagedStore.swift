// What happens when a running member meets damage in its own store. The bytes must not reach anybody, and the right ones may be with
// other members, so the process makes a note and begins anew, in the same place and with the same arguments. At its start
// `StoreMending` looks through the store and fetches what is damaged.
//
// This is as safe as a loss of power: what was acknowledged is in the log.

import Glibc
import LMDB
import Linux
import Primitives
import Systemd
import Telemetry
import WAL

final class DamagedStore: Sendable {
    private let noteFile: String
    private let logger: Logger
    private let hasEnded = Mutex(false)

    init(_ directory: DataDirectory, _ logger: Logger) {
        noteFile = directory.damageFile
        self.logger = logger
    }

    /// Any thread may call this.
    func found(_ damage: StoreDamage) {
        // The thread that comes first ends all others.
        let isFirst = hasEnded.withLock { hasEnded in
            defer { hasEnded = true }
            return !hasEnded
        }
        while !isFirst { pause() }
        note(damage)
        logger.finish()
        DamagedStore.beginAnew()
    }

    /// For damage that nobody has read yet, so there is time to hand over first.
    func note(_ damage: StoreDamage) {
        logger.error(
            "the store is damaged; starting again to fetch what is right from other members",
            ["path": .text(damage.path), "what": .text(damage.what)])
        // When the disk is full, the variable that `beginAnew` sets must do.
        try? Disk.replace(noteFile, with: Bytes((damage.what + "\n").utf8))
    }

    static let variable = "COVEY_STORE_IN_DOUBT"

    /// The program takes its own place: the same process for systemd, a container or a shell. Never returns.
    static func beginAnew() -> Never {
        // From here to the end of the start nobody answers the watchdog.
        try? ServiceManager().watchdog()
        unsafe setenv(variable, "true", 1)
        unsafe execv("/proc/self/exe", CommandLine.unsafeArgv)
        // Whoever supervises the process starts it again.
        _exit(1)
    }
}
