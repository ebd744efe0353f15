// The real clocks, randomness and signals, for operations.

import Linux
import Operations

package struct SystemRuntime: Runtime {
    private let interruption: InterruptHandler

    package init(_ interruption: InterruptHandler) { self.interruption = interruption }

    package var monotonic: UInt64 { Clock.monotonic() }
    package var wall: UInt64 { UInt64(Clock.wall()) }
    package var isInterrupted: Bool { interruption.isRequested }

    package func sleep(_ duration: Duration) async {
        try? await Task.sleep(for: duration)  // cancellation only shortens the pause
    }

    package func random() -> UInt64 { UInt64.random(in: 0 ... .max) }
    package func deferSignals(_ isOn: Bool) { if isOn { interruption.begin() } else { interruption.end() } }
}
