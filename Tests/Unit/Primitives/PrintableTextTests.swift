import Primitives
import Testing

@Suite struct PrintableTextTests {
    @Test(arguments: [
        ("kv1: ready, 3 ms, größer\tja\n", "kv1: ready, 3 ms, größer\tja\n", "kv1: ready, 3 ms, größer\tja\\u000a"),
        ("\u{1b}[2J\u{1b}]0;x\u{7}", "\\u001b[2J\\u001b]0;x\\u0007", "\\u001b[2J\\u001b]0;x\\u0007"),
        ("a\rb\r\nc", "a\\u000db\\u000d\nc", "a\\u000db\\u000d\\u000ac"),
        ("\u{9b}2J \u{7f}", "\\u009b2J \\u007f", "\\u009b2J \\u007f"),
        ("safe\u{202e}txt.exe\u{2028}", "safe\\u202etxt.exe\\u2028", "safe\\u202etxt.exe\\u2028"),
    ])
    func `control characters are escaped, and a line stays one line`(_ text: String, _ whole: String, _ line: String) {
        #expect(ControlCharacterEscaping.of(text) == whole)
        #expect(ControlCharacterEscaping.line(text) == line)
    }
}
