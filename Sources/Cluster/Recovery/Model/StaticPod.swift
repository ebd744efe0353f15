// Reads the flags and the image from a static pod manifest. kubeadm and hand-edited manifests have one flag per line, so this needs no full
// YAML parser.
//
//     - --etcd-servers=https://127.0.0.1:2379
//     image: registry.k8s.io/kube-apiserver:v1.34.3

package struct StaticPod: Sendable, Equatable {
    package private(set) var flags: [String: String] = [:]
    /// The image of the first container.
    package private(set) var image = ""

    package init(_ manifest: String) {
        for line in manifest.split(whereSeparator: \.isNewline) {
            let words = line.drop { $0 == " " }
            if words.hasPrefix("image:"), image.isEmpty { image = Self.plain(words.dropFirst(6)) }
            guard words.hasPrefix("- ") else { continue }
            let flag = Self.plain(words.dropFirst(2))
            guard flag.hasPrefix("--"), let equals = flag.firstIndex(of: "=") else { continue }
            flags[String(flag[..<equals].dropFirst(2))] = String(flag[flag.index(after: equals)...])
        }
    }

    /// Removes surrounding spaces and quotes.
    private static func plain(_ text: Substring) -> String {
        var text = text.drop { $0 == " " }
        while text.last == " " { text.removeLast() }
        if text.count > 1, let quote = text.first, quote == "\"" || quote == "'", text.last == quote { text = text.dropFirst().dropLast() }
        return String(text)
    }
}
