import Testing

@testable import Daemon
@testable import HTTP2

@Suite struct HeaderTraceTests {
    @Test func `headers are shown as Go shows them, secrets are not`() {
        var head = HeaderFieldList()
        for (name, value) in [(":authority", "localhost:2379"), ("x-quoted", "a\"b"), ("token", "simple.12"), ("authorization", "x")] {
            head.append(Array(name.utf8).rawSpan, Array(value.utf8).rawSpan)
        }
        #expect(
            HTTP2HeaderDebugLog.text(head) == """
                http2: decoded hpack field header field ":authority" = "localhost:2379"
                http2: decoded hpack field header field "x-quoted" = "a\\"b"
                http2: decoded hpack field header field "token" = (a secret)
                http2: decoded hpack field header field "authorization" = (a secret)
                """)
    }

    @Test(arguments: [
        ("", false), ("http2debug=1", false), ("http2debug=2", true), ("gctrace=1,http2debug=2", true), ("http2debug=20", false),
    ])
    func `only when asked for`(settings: String, isWanted: Bool) { #expect(HTTP2HeaderDebugLog.isWanted(settings) == isWanted) }
}
