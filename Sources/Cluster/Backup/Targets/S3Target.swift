// Stores backups in a bucket of an S3-compatible store. Files are sent in parts of 8 MiB. A part that did not arrive is sent again,
// so a broken connection costs only seconds.

import BackupModel
import Crypto
import Glibc
import HTTP1
import Linux
import Primitives

package final class S3Target: PrunableTarget {
    package let title: String
    private let bucket: String
    private let prefix: String
    private let settings: TargetSettings
    private let scheme: String
    private let host: String
    /// The beginning of each path: the bucket, unless it is in the host name.
    private let root: String
    private var credentials: S3CredentialProvider
    private let client: CurlClient
    /// How long a request is retried before it fails.
    private static let retrySeconds: UInt64 = 30

    package init(_ settings: TargetSettings) throws(TargetError) {
        guard case .s3(let bucket, let prefix) = settings.location else { unreachable("\(settings.url) is a bucket") }
        let title = "\(settings.name) (\(settings.url))"
        (self.title, self.bucket, self.settings) = (title, bucket, settings)
        self.prefix = prefix.isEmpty ? "" : prefix + "/"
        let endpoint = settings.endpoint ?? settings.amazonEndpoint("s3")
        let parts = endpoint.split(separator: "/")
        guard parts.count == 2, ["http:", "https:"].contains(parts[0]), !parts[1].contains("@") else {
            throw TargetError(.setup, title, "endpoint \(endpoint) is not a URL; expected https://HOST or https://HOST:PORT")
        }
        // A wildcard certificate does not cover a name with dots.
        let isVirtual = settings.addressing == .auto ? settings.endpoint == nil && !bucket.contains(".") : settings.addressing == .virtual
        (scheme, host, root) = (String(parts[0]), (isVirtual ? bucket + "." : "") + parts[1], isVirtual ? "" : "/" + bucket)
        credentials = S3CredentialProvider(settings, title: title)
        client = try CurlClient(trustedCA: settings.trustedCA, .proxy(settings.proxy), timeoutSeconds: 30, title: title)
    }

    private var bucketPath: String { root.isEmpty ? "/" : root }

    // MARK: Reading

    package func list(_ prefix: String) throws(TargetError) -> [StoredObject] {
        var found: [StoredObject] = []
        var token: String?
        repeat {
            var request = S3Request("GET", bucketPath)
            request.query = [("list-type", "2"), ("prefix", self.prefix + prefix)]
            if let token { request.query.append(("continuation-token", token)) }
            let response = try S3Response(send(request, "list").body)
            for object in response.blocks("Contents") {
                guard let key = object.first("Key"), key.hasPrefix(self.prefix), let bytes = object.first("Size").flatMap({ Int64($0) })
                else {
                    throw error(.failed, "cannot parse the object listing")
                }
                found.append(StoredObject(name: String(key.dropFirst(self.prefix.count)), bytes: bytes))
            }
            token = response.first("IsTruncated") == "true" ? response.first("NextContinuationToken") : nil
        } while token != nil
        return found.sorted { $0.name < $1.name }
    }

    package func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
        var request = S3Request("GET", path(name))
        request.fields = [("Range", "bytes=\(offset)-\(offset + Int64(count) - 1)")]
        let response = try send(request, "read \(name)", accepts: [200, 206, 416])
        // Status 416 means that the offset is at the end. Some stores ignore the range and send the whole file.
        if response.status == 416 { return [] }
        return response.status == 206 ? response.body : Array(response.body.dropFirst(Int(offset)).prefix(count))
    }

    // MARK: Writing

    package func write(_ name: String) throws(TargetError) -> any TargetUpload { S3Upload(self, name) }

    package func remove(_ name: String) throws(TargetError) {
        _ = try send(S3Request("DELETE", path(name)), "remove \(name)", accepts: [200, 204, 404])
    }

    package func removeUnfinished(_ prefix: String, now: BackupTimestamp) throws(TargetError) {
        var request = S3Request("GET", bucketPath)
        request.query = [("uploads", ""), ("prefix", self.prefix + prefix)]
        for upload in try S3Response(send(request, "list unfinished files").body).blocks("Upload") {
            guard let key = upload.first("Key"), let id = upload.first("UploadId"),
                let begun = upload.first("Initiated").flatMap(BackupTimestamp.parse), begun.seconds < now.seconds - 86_400
            else { continue }
            try abort("\(root)/\(key)", id)
        }
    }

    fileprivate func path(_ name: String) -> String { "\(root)/\(prefix)\(name)" }

    fileprivate func put(_ name: String, _ bytes: [UInt8]) throws(TargetError) {
        var request = S3Request("PUT", path(name))
        request.fields = objectFields
        request.body = bytes
        _ = try send(request, "write \(name)")
    }

    fileprivate func beginParts(_ name: String) throws(TargetError) -> String {
        var request = S3Request("POST", path(name))
        request.query = [("uploads", "")]
        request.fields = objectFields
        guard let id = try S3Response(send(request, "write \(name)").body).first("UploadId") else {
            throw error(.failed, "the store returned no upload ID for \(name)")
        }
        return id
    }

    /// Uploads one part and returns its ETag.
    fileprivate func put(_ name: String, part: Int, of id: String, _ bytes: [UInt8]) throws(TargetError) -> String {
        var request = S3Request("PUT", path(name))
        request.query = [("partNumber", "\(part)"), ("uploadId", id)]
        request.body = bytes
        let response = try send(request, "write part \(part) of \(name)")
        guard let tag = response.fields["ETag"] else { throw error(.failed, "the store returned no ETag for part \(part) of \(name)") }
        return tag
    }

    fileprivate func join(_ name: String, _ id: String, _ tags: [String]) throws(TargetError) {
        var request = S3Request("POST", path(name))
        request.query = [("uploadId", id)]
        let parts = tags.enumerated().map { "<Part><PartNumber>\($0 + 1)</PartNumber><ETag>\($1)</ETag></Part>" }
        let text = "<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\(parts.joined())</CompleteMultipartUpload>"
        request.body = Array(text.utf8)
        // The store sends status 200 before it is done, so the body has to be checked for an error.
        let response = try S3Response(send(request, "finish \(name)").body)
        if let code = response.first("Code") { throw error(.failed, "finish \(name): \(code): \(response.first("Message") ?? "")") }
    }

    fileprivate func abort(_ path: String, _ id: String) throws(TargetError) {
        var request = S3Request("DELETE", path)
        request.query = [("uploadId", id)]
        _ = try send(request, "abort the upload of \(path)", accepts: [200, 204, 404])
    }

    private var objectFields: [(name: String, value: String)] {
        var fields = [
            ("x-amz-server-side-encryption", settings.serverSideEncryption),
            ("x-amz-server-side-encryption-aws-kms-key-id", settings.kmsKey),
        ]
        if settings.objectLockSeconds > 0 {
            let until = BackupTimestamp(seconds: Int64(Clock.wall() / 1_000_000_000) + settings.objectLockSeconds)
            fields += [("x-amz-object-lock-mode", "COMPLIANCE"), ("x-amz-object-lock-retain-until-date", "\(until)")]
        }
        return fields.compactMap { name, value in value.map { (name, $0) } }
    }

    // MARK: Requests

    /// Retries the request after transient errors. All requests here are idempotent.
    private func send(_ request: S3Request, _ what: String, accepts: Set<Int> = [200]) throws(TargetError) -> CurlClient.Response {
        var request = request
        if request.method == "PUT" || !request.body.isEmpty, let digest = ContentMD5.text(request.body) {
            request.fields.append(("Content-MD5", digest))
        }
        let end = Clock.monotonic() + Self.retrySeconds * 1_000_000_000
        var pause: UInt64 = 250_000_000
        while true {
            let now = BackupTimestamp(nanoseconds: Int64(Clock.wall()))
            var fields = request.signed(try credentials.current(at: now), host: host, region: settings.region, at: now)
            (fields["Host"], fields["Content-Type"]) = (host, "application/octet-stream")
            var problem: TargetError
            var isPermanent: Bool
            do throws(CurlClient.Failure) {
                let response = try client.send(request.method, "\(scheme)//\(host)\(request.target)", fields, request.body)
                if accepts.contains(response.status) { return response }
                problem = refusal(response, what)
                isPermanent = response.status < 500 && ![408, 429].contains(response.status) || problem.kind == .full
                if [400, 401, 403].contains(response.status) { credentials.forget() }
            } catch let failure { (problem, isPermanent) = (error(.unreachable, "\(what): \(failure.reason)"), failure.isPermanent) }
            guard !isPermanent, Clock.monotonic() + pause < end else { throw problem }
            usleep(UInt32(pause / 1000))
            pause = min(pause * 2, 10_000_000_000)
        }
    }

    private func refusal(_ response: CurlClient.Response, _ what: String) -> TargetError {
        let parsed = S3Response(response.body)
        let code = parsed.first("Code") ?? "status \(response.status)"
        let text = "\(what): \(code)" + (parsed.first("Message").map { ": \($0)" } ?? "")
        switch code {
        case "NoSuchBucket": return error(.setup, "\(text); create the bucket \(bucket), or correct its name")
        case "RequestTimeTooSkewed": return error(.setup, "\(text); set this host's clock")
        case "NoSuchKey": return error(.missing, text)
        case "QuotaExceeded", "XMinioStorageFull", "EntityTooLarge", "InsufficientStorage": return error(.full, text)
        default: break
        }
        switch response.status {
        case 301, 307, 308: return error(.setup, "\(text); the bucket is in another region: set region, or endpoint")
        case 401, 403: return error(.refused, "\(text); check the key, and that its policy is that of docs/how-to/backup-to-s3.md")
        case 404: return error(.missing, text)
        case 507: return error(.full, text)
        case 503: return error(.unreachable, text)
        default: return error(.failed, text)
        }
    }
}

/// Sends small files in one request, and others in parts.
private final class S3Upload: TargetUpload {
    private let target: S3Target
    private let name: String
    private var pending: [UInt8] = []
    private var id: String?
    private var tags: [String] = []

    /// The maximum number of parts in an S3 multipart upload.
    private static let partsMax = 10_000
    /// The parts grow after 62 GiB, which allows 312 GiB. They are equal until then, because some stores require that.
    private var partBytes: Int { S3Target.chunkBytes * (tags.count < 8_000 ? 1 : 16) }

    init(_ target: S3Target, _ name: String) {
        self.target = target
        self.name = name
    }

    func append(_ bytes: RawSpan) throws(TargetError) {
        var at = 0
        while at < bytes.byteCount {
            let count = min(partBytes - pending.count, bytes.byteCount - at)
            pending.append(bytes.extracting(at..<at + count))
            at += count
            if pending.count == partBytes { try sendPart() }
        }
    }

    private func sendPart() throws(TargetError) {
        guard tags.count < Self.partsMax else {
            throw target.error(.failed, "\(name) needs more than \(Self.partsMax) parts")
        }
        if id == nil { id = try target.beginParts(name) }
        guard let id else { return }
        tags.append(try target.put(name, part: tags.count + 1, of: id, pending))
        pending.removeAll(keepingCapacity: true)
    }

    func finish() throws(TargetError) {
        guard let id else { return try target.put(name, pending) }
        if !pending.isEmpty { try sendPart() }
        try target.join(name, id, tags)
        self.id = nil
    }

    func abandon() {
        guard let id else { return }
        self.id = nil
        // If this fails, `removeUnfinished` deletes the parts a day later.
        try? target.abort(target.path(name), id)
    }
}
