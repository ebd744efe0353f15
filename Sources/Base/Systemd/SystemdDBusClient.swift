// Controls systemd units through sd-bus, without running systemctl. Calls enqueue a start or stop job and return without waiting for it.
// Poll the unit's status for the result.
//
// Only one thread may use a connection.

import CSystemd
import Glibc
import Linux

package struct DBusError: Error, Equatable, Sendable, CustomStringConvertible {
    /// The name of the error, such as `org.freedesktop.systemd1.NoSuchUnit`; empty when the connection failed.
    package var name: String
    package var message: String
    package var call: String

    package var description: String { "systemd \(call): \(message)\(name.isEmpty ? "" : " (\(name))")" }
}

/// The state of a unit, as systemd reports it.
package struct UnitStatus: Equatable, Sendable {
    package var loadState = ""
    package var activeState = ""
    package var subState = ""
    package var statusText = ""
    package var unitFileState = ""
    package var mainProcess: Int32 = 0
    package var restarts: UInt32 = 0
    /// At most one of these is not zero.
    package var exitStatus: Int32 = 0
    package var exitSignal: Int32 = 0

    package var isMasked: Bool { loadState == "masked" || unitFileState == "masked" }
    package var isEnabled: Bool { unitFileState == "enabled" || unitFileState == "enabled-runtime" }
}

/// Delays the host's shutdown until it is released, or the unit is stopped. The unit's descriptor store has a copy, because otherwise a
/// restart or a crash would let a waiting shutdown go ahead.
package final class InhibitorLock {
    private let descriptor: Int32

    /// The lock of the unit's previous process. Call this once.
    package init?() {
        guard sd_listen_fds(0) > 0 else { return nil }
        descriptor = SD_LISTEN_FDS_START
    }

    fileprivate init(_ descriptor: Int32) throws(DBusError) {
        self.descriptor = descriptor
        let result = unsafe sd_pid_notify_with_fds(0, 0, "FDSTORE=1\nFDNAME=inhibitor", [descriptor], 1)
        guard result >= 0 else { throw DBusError(name: "", message: unsafe String(cString: strerror(-result)), call: "FDSTORE") }
    }

    deinit {
        unsafe sd_notify(0, "FDSTOREREMOVE=1\nFDNAME=inhibitor")
        close(descriptor)
    }
}

@safe package final class SystemdDBusClient {
    private enum Service: String {
        case systemd1, login1

        var name: String { "org.freedesktop.\(rawValue)" }
        var path: String { "/org/freedesktop/\(rawValue)" }
        var manager: String { name + ".Manager" }
    }

    private static let timeout: UInt64 = 25_000_000
    private static let stopTimeMax: UInt64 = 10_000_000_000
    private static let unitInterface = "org.freedesktop.systemd1.Unit"
    private static let unknownUnitErrors = ["org.freedesktop.systemd1.NoSuchUnit", "org.freedesktop.DBus.Error.FileNotFound"]

    private let bus: OpaquePointer

    /// Whether this machine was booted with systemd.
    package static var isPresent: Bool { sd_booted() > 0 }

    package init() throws(DBusError) {
        var opened: OpaquePointer?
        let result = unsafe sd_bus_open_system(&opened)
        guard result >= 0, let bus = unsafe opened else {
            throw DBusError(
                name: "", message: unsafe String(cString: strerror(-result)), call: "connect to the system bus")
        }
        unsafe self.bus = bus
    }

    deinit { unsafe sd_bus_flush_close_unref(bus) }

    // MARK: Unit commands

    package func reload() throws(DBusError) { unsafe try call("Reload") { _ in 0 } }
    package func start(_ unit: String) throws(DBusError) { try job("StartUnit", unit) }
    /// Units that have `Requires=` or `PartOf=` on it keep running, because nothing would start them again.
    package func stop(_ unit: String) throws(DBusError) { try job("StopUnit", unit, mode: "ignore-requirements") }
    /// systemd also restarts those units, unless `alone` is set.
    package func restart(_ unit: String, alone: Bool = false) throws(DBusError) {
        try job("RestartUnit", unit, mode: alone ? "ignore-requirements" : "replace")
    }

    /// Resets the unit's failed state, in which systemd may refuse to start it.
    package func resetFailed(_ unit: String) throws(DBusError) {
        do throws(DBusError) {
            unsafe try call("ResetFailedUnit") { message in unsafe Self.append(message, unit) }
        } catch {
            // A unit that is not loaded has no failures.
            if error.name != "org.freedesktop.systemd1.NoSuchUnit" { throw error }
        }
    }

    /// Stopping is asynchronous, so this waits for a failure that occurs on the way.
    package func stopAndResetFailed(_ unit: String) throws(DBusError) {
        try stop(unit)
        let end = Clock.monotonic() + Self.stopTimeMax
        while Clock.monotonic() < end, !["inactive", "failed"].contains(try activeState(unit)) { usleep(20_000) }
        try resetFailed(unit)
    }

    package func enable(_ unit: String) throws(DBusError) { try files("EnableUnitFiles", [unit], force: true) }
    package func disable(_ unit: String) throws(DBusError) { try files("DisableUnitFiles", [unit], force: nil) }
    package func mask(_ unit: String) throws(DBusError) { try files("MaskUnitFiles", [unit], force: true) }
    package func unmask(_ unit: String) throws(DBusError) { try files("UnmaskUnitFiles", [unit], force: nil) }

    private func job(_ method: String, _ unit: String, mode: String = "replace") throws(DBusError) {
        unsafe try call(method) { message in
            let result = unsafe Self.append(message, unit)
            return result < 0 ? result : unsafe Self.append(message, mode)
        }
    }

    /// Calls a systemd method that acts on unit files. `force` is nil if the method has no such argument.
    private func files(_ method: String, _ units: [String], force: Bool?) throws(DBusError) {
        unsafe try call(method) { message in
            var result = unsafe sd_bus_message_open_container(message, CChar(UInt8(ascii: "a")), "s")
            for unit in units where result >= 0 { result = unsafe Self.append(message, unit) }
            if result >= 0 { result = unsafe sd_bus_message_close_container(message) }
            if result >= 0 { result = unsafe Self.append(message, false) }
            if result >= 0, let force { result = unsafe Self.append(message, force) }
            return result
        }
    }

    // MARK: State

    package func status(_ unit: String) throws(DBusError) -> UnitStatus {
        guard let path = try loadedPath(of: unit) else {
            let fileState = try unitFileState(unit)
            let loadState = fileState.hasPrefix("masked") ? "masked" : "unloaded"
            return UnitStatus(loadState: loadState, activeState: "inactive", subState: "dead", unitFileState: fileState)
        }
        let service = "org.freedesktop.systemd1.Service"
        var status = UnitStatus()
        status.loadState = try text(path, Self.unitInterface, "LoadState")
        status.activeState = try activeState(at: path)
        status.subState = try text(path, Self.unitInterface, "SubState")
        status.unitFileState = try text(path, Self.unitInterface, "UnitFileState")
        // A service keeps running when its file is deleted or masked.
        guard unit.hasSuffix(".service"), status.loadState == "loaded" || status.activeState != "inactive" else { return status }
        status.statusText = try text(path, service, "StatusText")
        status.mainProcess = Int32(truncatingIfNeeded: try number(path, service, "MainPID", "u"))
        status.restarts = UInt32(try number(path, service, "NRestarts", "u"))
        let code = Int32(truncatingIfNeeded: try number(path, service, "ExecMainStatus", "i"))
        // The status has the meaning that it has for waitid.
        let kind = code == 0 ? CLD_EXITED : Int(try number(path, service, "ExecMainCode", "i"))
        if kind == CLD_EXITED { status.exitStatus = code } else { status.exitSignal = code }
        return status
    }

    /// Cheaper than `status`, which makes one call for each of its fields.
    package func activeState(_ unit: String) throws(DBusError) -> String {
        guard let path = try loadedPath(of: unit) else { return "inactive" }
        return try activeState(at: path)
    }

    /// Nil unless the unit has a job that waits for others. Otherwise the units whose jobs are running.
    package func jobsAhead(of unit: String) throws(DBusError) -> [String]? {
        let jobs = try rows("ListJobs", signature: "usssoo")
        guard jobs.contains(where: { $0[1] == unit && $0[3] == "waiting" }) else { return nil }
        return jobs.filter { $0[3] == "running" }.map { $0[1] }.sorted()
    }

    /// Whether the service has had a process since the host has booted.
    package func hasBeenStarted(_ unit: String) throws(DBusError) -> Bool {
        guard let path = try loadedPath(of: unit) else { return false }
        return try number(path, "org.freedesktop.systemd1.Service", "ExecMainPID", "u") != 0
    }

    /// The service's `User=`, which is empty for root.
    package func user(of unit: String) throws(DBusError) -> String {
        guard let path = try query("LoadUnit", unit, returning: "o") else { return "" }
        return try text(path, "org.freedesktop.systemd1.Service", "User")
    }

    /// Whether the last attempt to start the unit was refused because of one of its assertions.
    package func hasFailedAssertion(_ unit: String) throws(DBusError) -> Bool {
        guard let path = try loadedPath(of: unit), try number(path, Self.unitInterface, "AssertResult", "b") == 0 else { return false }
        return try number(path, Self.unitInterface, "AssertTimestampMonotonic", "t") != 0
    }

    /// The loaded units that depend on this one, by a property such as `BoundBy`.
    package func dependents(of unit: String, by property: String) throws(DBusError) -> [String] {
        guard let path = try loadedPath(of: unit) else { return [] }
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        var list: UnsafeMutablePointer<UnsafeMutablePointer<CChar>?>?
        let result = unsafe sd_bus_get_property_strv(bus, Service.systemd1.name, path, Self.unitInterface, property, &error, &list)
        guard result >= 0 else { throw unsafe failure(result, error, property) }
        return unsafe Self.take(list).sorted()
    }

    /// The words of the service's `ExecStart=`; empty if it has none.
    package func commandLine(of unit: String) throws(DBusError) -> [String] {
        guard let path = try query("LoadUnit", unit, returning: "o") else { return [] }
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        var reply: OpaquePointer?
        defer { unsafe sd_bus_message_unref(reply) }
        let (service, command) = ("org.freedesktop.systemd1.Service", "sasbttttuii")
        var words: UnsafeMutablePointer<UnsafeMutablePointer<CChar>?>?
        var result = unsafe sd_bus_get_property(bus, Service.systemd1.name, path, service, "ExecStart", &error, &reply, "a(\(command))")
        if result >= 0 { result = unsafe sd_bus_message_enter_container(reply, CChar(UInt8(ascii: "a")), "(\(command))") }
        if result >= 0 { result = unsafe sd_bus_message_enter_container(reply, CChar(UInt8(ascii: "r")), command) }
        if result > 0 { result = unsafe sd_bus_message_skip(reply, "s") }
        if result > 0 { result = unsafe sd_bus_message_read_strv(reply, &words) }
        guard result >= 0 else { throw unsafe failure(result, error, "ExecStart") }
        return unsafe Self.take(words)
    }

    /// Copies and frees a list of strings that ends with a null pointer.
    private static func take(_ list: UnsafeMutablePointer<UnsafeMutablePointer<CChar>?>?) -> [String] {
        defer { unsafe free(list) }
        var all: [String] = []
        while let next = unsafe list?[all.count] {
            all.append(unsafe String(cString: next))
            unsafe free(next)
        }
        return all
    }

    /// False for a unit that is not in use.
    package func isDisabled(_ unit: String) throws(DBusError) -> Bool {
        guard let path = try loadedPath(of: unit) else { return false }
        return try text(path, Self.unitInterface, "UnitFileState") == "disabled"
    }

    /// Whether the unit's files have changed since systemd read them. Without a reload, the old unit would be started.
    package func needsReload(_ unit: String) throws(DBusError) -> Bool {
        guard let path = try loadedPath(of: unit) else { return false }
        return try number(path, Self.unitInterface, "NeedDaemonReload", "b") != 0
    }

    /// A unit keeps serving while it reloads, so no caller may take that for an outage.
    private func activeState(at path: String) throws(DBusError) -> String {
        let state = try text(path, Self.unitInterface, "ActiveState")
        return state == "reloading" ? "active" : state
    }

    /// Nil for an inactive unit that nothing refers to. Each query of such a unit would make systemd load it with its dependencies,
    /// announce them on the bus, and unload them again.
    private func loadedPath(of unit: String) throws(DBusError) -> String? { try query("GetUnit", unit, returning: "o") }

    /// Empty if the unit has no file.
    private func unitFileState(_ unit: String) throws(DBusError) -> String { try query("GetUnitFileState", unit, returning: "s") ?? "" }

    /// Nil if systemd does not know the unit.
    private func query(_ method: String, _ unit: String, returning kind: Unicode.Scalar) throws(DBusError) -> String? {
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        let reply: OpaquePointer
        do throws(DBusError) { unsafe reply = try send(method, { unsafe Self.append($0, unit) }, &error) } catch let failure {
            guard Self.unknownUnitErrors.contains(failure.name) else { throw failure }
            return nil
        }
        defer { unsafe sd_bus_message_unref(reply) }
        var value: UnsafePointer<CChar>?
        let result = unsafe sd_bus_message_read_basic(reply, CChar(truncatingIfNeeded: kind.value), &value)
        guard result > 0, let value = unsafe value else { throw unsafe failure(result, error, method) }
        return unsafe String(cString: value)
    }

    private func text(_ path: String, _ interface: String, _ name: String) throws(DBusError) -> String {
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        var value: UnsafeMutablePointer<CChar>?
        let result = unsafe sd_bus_get_property_string(bus, Service.systemd1.name, path, interface, name, &error, &value)
        guard result >= 0, let value = unsafe value else { throw unsafe failure(result, error, name) }
        defer { unsafe free(value) }
        return unsafe String(cString: value)
    }

    private func number(_ path: String, _ interface: String, _ name: String, _ kind: Unicode.Scalar) throws(DBusError) -> UInt64 {
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        var value: UInt64 = 0
        let result = unsafe sd_bus_get_property_trivial(
            bus, Service.systemd1.name, path, interface, name, &error, CChar(truncatingIfNeeded: kind.value), &value)
        guard result >= 0 else { throw unsafe failure(result, error, name) }
        return value
    }

    // MARK: logind

    package func reboot() throws(DBusError) { unsafe try call("Reboot", of: .login1) { unsafe Self.append($0, false) } }
    package func isPreparingForShutdown() throws(DBusError) -> Bool { try logindProperty("PreparingForShutdown", "b") != 0 }
    package func shutdownDelayLimit() throws(DBusError) -> Duration { .microseconds(try logindProperty("InhibitDelayMaxUSec", "t")) }

    /// Makes logind read its configuration again. Before systemd 253, its unit cannot be reloaded.
    package func reloadLogind() throws(DBusError) {
        unsafe try call("KillUnit") { message in
            var number = SIGHUP
            let result = unsafe Self.append(message, each: ["systemd-logind.service", "main"])
            return result < 0 ? result : unsafe sd_bus_message_append_basic(message, CChar(UInt8(ascii: "i")), &number)
        }
    }

    package func delayShutdown(who: String, why: String) throws(DBusError) -> InhibitorLock {
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        let reply = unsafe try send("Inhibit", of: .login1, { unsafe Self.append($0, each: ["shutdown", who, why, "delay"]) }, &error)
        defer { unsafe sd_bus_message_unref(reply) }
        var borrowed: Int32 = -1
        let result = unsafe sd_bus_message_read_basic(reply, CChar(UInt8(ascii: "h")), &borrowed)
        guard result > 0 else { throw unsafe failure(result, error, "Inhibit") }
        let descriptor = fcntl(borrowed, F_DUPFD_CLOEXEC, 3)
        guard descriptor >= 0 else { throw unsafe failure(-errno, error, "Inhibit") }
        return try InhibitorLock(descriptor)
    }

    /// The `who` of each inhibitor lock that is held.
    package func inhibitorOwners() throws(DBusError) -> [String] {
        try rows("ListInhibitors", of: .login1, signature: "ssssuu").map { $0[1] }
    }

    private func logindProperty(_ name: String, _ kind: Unicode.Scalar) throws(DBusError) -> UInt64 {
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        let service = Service.login1
        var value: UInt64 = 0
        let result = unsafe sd_bus_get_property_trivial(
            bus, service.name, service.path, service.manager, name, &error, CChar(truncatingIfNeeded: kind.value), &value)
        guard result >= 0 else { throw unsafe failure(result, error, name) }
        return value
    }

    // MARK: Calls

    private static func append(_ message: OpaquePointer, each texts: [String]) -> Int32 {
        texts.reduce(0) { result, text in result < 0 ? result : unsafe append(message, text) }
    }

    private static func append(_ message: OpaquePointer, _ text: String) -> Int32 {
        unsafe text.withCString { unsafe sd_bus_message_append_basic(message, CChar(UInt8(ascii: "s")), $0) }
    }

    private static func append(_ message: OpaquePointer, _ flag: Bool) -> Int32 {
        var value: Int32 = flag ? 1 : 0
        return unsafe sd_bus_message_append_basic(message, CChar(UInt8(ascii: "b")), &value)
    }

    /// Calls a method that returns an array of structures. Fields that are not strings are left empty.
    private func rows(_ method: String, of service: Service = .systemd1, signature: String) throws(DBusError) -> [[String]] {
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        let reply = unsafe try send(method, of: service, { _ in 0 }, &error)
        defer { unsafe sd_bus_message_unref(reply) }
        var rows: [[String]] = []
        var result = unsafe sd_bus_message_enter_container(reply, CChar(UInt8(ascii: "a")), "(\(signature))")
        while result >= 0 {
            result = unsafe sd_bus_message_enter_container(reply, CChar(UInt8(ascii: "r")), signature)
            if result == 0 { return rows }
            var row: [String] = []
            for kind in signature where result >= 0 {
                var text: UnsafePointer<CChar>?
                if kind == "s" {
                    result = unsafe sd_bus_message_read_basic(reply, CChar(UInt8(ascii: "s")), &text)
                } else {
                    result = unsafe sd_bus_message_skip(reply, String(kind))
                }
                row.append(unsafe text.map { unsafe String(cString: $0) } ?? "")
            }
            rows.append(row)
            if result >= 0 { result = unsafe sd_bus_message_exit_container(reply) }
        }
        throw unsafe failure(result, error, method)
    }

    private func call(_ method: String, of service: Service = .systemd1, _ fill: (OpaquePointer) -> Int32) throws(DBusError) {
        var error = unsafe sd_bus_error()
        defer { unsafe sd_bus_error_free(&error) }
        let reply = unsafe try send(method, of: service, fill, &error)
        unsafe sd_bus_message_unref(reply)
    }

    private func send(
        _ method: String, of service: Service = .systemd1, _ fill: (OpaquePointer) -> Int32, _ error: inout sd_bus_error
    ) throws(DBusError) -> OpaquePointer {
        var made: OpaquePointer?
        var result = unsafe sd_bus_message_new_method_call(
            bus, &made, service.name, service.path, service.manager, method)
        guard result >= 0, let message = unsafe made else { throw unsafe failure(result, error, method) }
        defer { unsafe sd_bus_message_unref(message) }
        result = unsafe fill(message)
        guard result >= 0 else { throw unsafe failure(result, error, method) }
        var reply: OpaquePointer?
        result = unsafe sd_bus_call(bus, message, Self.timeout, &error, &reply)
        guard result >= 0, let reply = unsafe reply else { throw unsafe failure(result, error, method) }
        return unsafe reply
    }

    private func failure(_ result: Int32, _ error: sd_bus_error, _ call: String) -> DBusError {
        let name = unsafe error.name.map { unsafe String(cString: $0) } ?? ""
        let message = unsafe error.message.map { unsafe String(cString: $0) } ?? String(cString: strerror(-result))
        return DBusError(name: name, message: message, call: call)
    }
}
