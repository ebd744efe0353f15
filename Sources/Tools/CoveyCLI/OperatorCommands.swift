// The operator's commands. Each file in Commands has the definitions and the code of one topic.
//
// Exit codes: 0 done, 1 failed, 2 wrong usage, 3 refused without any change, 4 stopped midway (the output says how to continue), 5
// another operation holds the cluster. `status` has its own codes, see ClusterReport.

import IO
import Operations

package enum OperatorCommands {
    package static let all: [Subcommand] = [
        .up, .starterInventory, .apply, .adopt, .migrate, .context, .status, .doctor, .statusPage, .top, .who, .supportBundle,
        .group(
            "inventory", "check, compare, fetch and render inventories", [.plan, .pull, .validate, .schema, .render, .scrapeConfig]),
        .group(
            "member", "add, remove, replace and list members",
            [.addMembers, .removeMembers, .replaceMember, .rebuildMember, .listMembers, .moveLeader]),
        .restart, .upgrade,
        .group(
            "certs", "list, issue, renew, verify and rotate certificates",
            [
                .listCertificates, .issueCertificate, .revokeCertificate, .renewCertificates, .repairCertificates, .verifyCertificates,
                .rotateCA, .listClients, .listCAs, .distributeCAs,
            ]),
        .group("kit", "export and import the recovery kit", [.exportKit, .importKit]),
        .group("host", "enroll, check, drain, reboot and evict hosts", [.enroll, .preflight, .drainHost, .rebootHost, .evictHost]),
        .group(
            "operator", "grant other people access to manage the cluster from their own machines",
            description: """
                A colleague runs `covey operator request` and sends you its output, which is not secret.
                You run `covey operator add` and send its output back, and they install it with `covey operator accept`.
                """,
            [.requestOperator, .addOperator, .acceptOperator, .listOperators, .revokeOperator]),
        .group(
            "backup", "take, list, read, verify and prune backups",
            [.listBackups, .getBackup, .backUpNow, .verifyBackup, .rehearseRestore, .pinBackup, .unpinBackup, .pruneBackups]),
        .group(
            "release", "list, sign and verify releases, and roll back or finalize an upgrade",
            [.listReleases, .rollback, .finalize, .makeSigningKey, .signBinary, .verifyBinary]),
        .group(
            "op", "list, resume, abort, pause and audit operations",
            [.listOperations, .showOperation, .resumeOperation, .abortOperation, .pause, .unpause, .audit]),
        .group(
            "recover", "recover from quorum loss (disaster recovery)",
            [.planRecovery, .applyRecovery]),
        .restore,
        .group("quarantine", "list and restore quarantined data", [.listQuarantine, .restoreQuarantine]),
        .decommission, .environment, .kubeadm.with([.restoreControlPlane]),
    ]
}
