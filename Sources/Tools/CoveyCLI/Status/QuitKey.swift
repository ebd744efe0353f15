// Waits for the key q, without Enter and without echo.

import Glibc
import Linux

struct QuitKey {
    private let original: termios

    /// Nil if standard input is no terminal.
    init?(onQuit: @escaping @Sendable () -> Void) {
        var settings = termios()
        guard unsafe tcgetattr(STDIN_FILENO, &settings) == 0 else { return nil }
        original = settings
        settings.c_lflag &= ~tcflag_t(ICANON | ECHO)
        guard unsafe tcsetattr(STDIN_FILENO, TCSANOW, &settings) == 0 else { return nil }
        BackgroundThread(name: "keyboard") {
            var key: UInt8 = 0
            while unsafe read(STDIN_FILENO, &key, 1) == 1 { if key == UInt8(ascii: "q") { return onQuit() } }
        }.detach()
    }

    func restoreTerminal() {
        var settings = original
        unsafe tcsetattr(STDIN_FILENO, TCSANOW, &settings)
    }
}
