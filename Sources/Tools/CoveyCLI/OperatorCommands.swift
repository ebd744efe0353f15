// The operator's commands. Each file in Commands has the definitions and the code of one topic.
//
// Exit codes: 0 done, 1 failed, 2 wrong usage, 3 refused without any change, 4 stopped midway (the output says how to continue), 5
// another operation holds the cluster. `status` has its own codes, see ClusterReport.

import ClusterIO
import Operations

package enum OperatorCommands {
    package static let all: [Subcommand] = [
        .up, .status, .statusPage, .top, .who, .validate, .plan, .starterInventory, .schema, .render,
        .enroll, .apply, .pull, .context,
        .group(
            "member", "add, remove, replace and list members",
            [.addMembers, .removeMembers, .replaceMember, .rebuildMember, .listMembers, .moveLeader]),
        .restart, .upgrade, .rollback, .finalize, .adopt, .migrate,
        .group(
            "certs", "list, issue, renew, verify and rotate certificates",
            [
                .listCertificates, .issueCertificate, .revokeCertificate, .renewCertificates, .repairCertificates, .verifyCertificates,
                .rotateCA, .listClients,
            ]),
        .group("ca", "list and distribute CAs", [.listCAs, .distributeCAs]),
        .group("kit", "export and import the recovery kit", [.exportKit, .importKit]),
        .group("host", "drain, reboot and evict hosts", [.drainHost, .rebootHost, .evictHost]),
        .group(
            "operator", "grant other people access to manage the cluster from their own machines",
            description: """
                The CA keys are never copied. A colleague runs `covey operator request` and sends you its output, which is not
                secret. You run `covey operator add` and send its output back, and they install it with `covey operator accept`.
                """,
            [.requestOperator, .addOperator, .acceptOperator, .listOperators, .revokeOperator]),
        .group(
            "backup", "take, list, read, verify and prune backups",
            [.listBackups, .getBackup, .backUpNow, .verifyBackup, .rehearseRestore, .pinBackup, .unpinBackup, .pruneBackups]),
        .audit,
        .group(
            "artifact", "sign and verify release binaries, and list the installed releases",
            [.makeSigningKey, .signBinary, .verifyBinary, .listReleases]),
        .preflight, .doctor, .supportBundle, .scrapeConfig,
        .group("op", "list, show, resume and abort operations", [.listOperations, .showOperation, .resumeOperation, .abortOperation]),
        .group(
            "recover", "recover from quorum loss (disaster recovery)",
            [.planRecovery, .applyRecovery]),
        .restore,
        .group("quarantine", "list and restore quarantined data", [.listQuarantine, .restoreQuarantine]),
        .pause, .resume, .decommission, .environment, .kubeadm.with([.restoreControlPlane]),
    ]
}
