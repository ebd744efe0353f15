/// The state of a host's Kubernetes API server, as its manifest and its port show it.
package struct APIServerState: Sendable, Equatable {
    /// The manifest has been moved out of the kubelet's manifest directory.
    package var isSetAside: Bool
    package var isListening: Bool
    /// The API server reports that it is ready.
    package var isReady: Bool
    /// The API server's response, or why it could not be queried.
    package var details: String

    package init(isSetAside: Bool, isListening: Bool, isReady: Bool, words: String) {
        self.isSetAside = isSetAside
        self.isListening = isListening
        self.isReady = isReady
        self.details = words
    }
}
