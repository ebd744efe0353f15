// The status page as one HTML document with inline style and script; it loads nothing else. The Content Security Policy allows only these
// two, by hash, so the browser would not run an injected script.

import Crypto
import Digest
import Primitives

enum StatusPageHTML {
    static let html: [UInt8] = {
        let frame = String(decoding: PackageResources.page_html, as: UTF8.self)
        return Array(frame.replacing("{{style}}", with: style).replacing("{{script}}", with: script).utf8)
    }()

    private static let style = String(decoding: PackageResources.page_css, as: UTF8.self)
    private static let script = [
        PackageResources.elements_js, PackageResources.charts_js, PackageResources.queries_js, PackageResources.page_js,
    ].map { String(decoding: $0, as: UTF8.self) }.joined()

    static let headers: [(name: String, value: String)] = [
        ("Content-Type", "text/html; charset=utf-8"), ("Content-Security-Policy", policy),
    ]

    /// The headers of all responses.
    static let common: [(name: String, value: String)] = [
        ("Cache-Control", "no-store"), ("X-Content-Type-Options", "nosniff"), ("Referrer-Policy", "no-referrer"),
        ("X-Frame-Options", "DENY"), ("Cross-Origin-Resource-Policy", "same-origin"), ("Cross-Origin-Opener-Policy", "same-origin"),
    ]

    private static let policy =
        "default-src 'none'; connect-src 'self'; img-src data:; style-src \(source(style)); script-src \(source(script)); "
        + "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

    private static func source(_ text: String) -> String { "'sha256-\(Base64.encode(SHA256Digest.hash(Array(text.utf8))))'" }
}
