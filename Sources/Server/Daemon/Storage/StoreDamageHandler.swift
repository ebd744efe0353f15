// Handles damage that a running member finds in its own store. Damaged bytes must not reach any client or peer, and other members may have
// intact copies, so the process records the damage and re-executes itself with the same arguments. At startup `StoreRepair` examines the
// store and fetches the damaged records.
//
// This is as safe as a power loss: everything that was acknowledged is in the WAL.

import Glibc
import LMDB
import Linux
import Primitives
import Systemd
import Telemetry
import WAL

final class StoreDamageHandler: Sendable {
    private let noteFile: String
    private let logger: Logger
    private let hasEnded = Mutex(false)

    init(_ directory: DataDirectory, _ logger: Logger) {
        noteFile = directory.damageFile
        self.logger = logger
    }

    /// Records the damage and re-executes the process. Any thread may call this; it does not return.
    func found(_ damage: StoreDamage) {
        // The first thread re-executes the process; any others block until then.
        let isFirst = hasEnded.withLock { hasEnded in
            defer { hasEnded = true }
            return !hasEnded
        }
        while !isFirst { pause() }
        record(damage)
        logger.finish()
        StoreDamageHandler.reexecute()
    }

    /// Only records the damage. Used when no read has hit it yet, so there is time to transfer leadership first.
    func record(_ damage: StoreDamage) {
        logger.error(
            "the store is damaged; restarting to repair it from other members",
            ["path": .text(damage.path), "what": .text(damage.what)])
        // If the disk is full, the environment variable that `reexecute` sets triggers the examination instead.
        do throws(SystemError) { try FileSystem.replace(noteFile, with: Bytes((damage.what + "\n").utf8)) } catch {
            logger.error("failed to record the store damage", ["error": .text("\(error)")])
        }
    }

    static let variable = "COVEY_STORE_IN_DOUBT"

    /// Re-executes the binary, keeping the PID that systemd, a container or a shell supervises.
    static func reexecute() -> Never {
        // Ping the systemd watchdog now, because the new process does not ping it until startup has finished.
        try? SystemdNotifier().watchdog()
        unsafe setenv(variable, "true", 1)
        unsafe execv("/proc/self/exe", CommandLine.unsafeArgv)
        // If execv fails, exit so that the supervisor restarts the server.
        _exit(1)
    }
}
