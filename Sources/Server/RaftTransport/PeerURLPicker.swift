// The URLs of a member, in the order in which they are tried.

import CLI
import Primitives
import Transport

enum PeerURL {
    /// Nil when the text is not a peer URL.
    static func origin(_ text: String) -> HTTPOrigin? {
        guard let url = try? URLList.parseOne(text) else { return nil }  // an invalid URL is skipped
        if url.isUnix { return HTTPOrigin(isTLS: url.usesTLS, path: url.socketPath) }
        return HTTPOrigin(isTLS: url.usesTLS, host: url.host, port: url.port)
    }
}

/// Returns the URL that worked last, and cycles to the next one after a failure.
struct PeerURLPicker {
    private(set) var texts: [String]
    private var origins: [HTTPOrigin]
    private var at = 0

    init(_ texts: [String]) {
        self.texts = texts
        origins = texts.compactMap { PeerURL.origin($0) }
    }

    var current: HTTPOrigin? { origins.isEmpty ? nil : origins[at] }

    var all: [HTTPOrigin] { origins }

    /// Switches to the next URL, unless that has already happened.
    mutating func failed(_ origin: HTTPOrigin) {
        if origins.count > 1 && origins[at] == origin { at = (at + 1) % origins.count }
    }
}
