"""What the deployment does on any host."""

from concurrent.futures import ThreadPoolExecutor

# Where the hosts see the directory Tests.
TESTS = "/opt/tests"
GUEST = f"{TESTS}/Lifecycle/guest"


def concurrently(function, items):
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(function, items))


def script(host, text):
    return host.run(["bash", "-euo", "pipefail", "-c", text]).stdout


def write(host, path, text, owner="root", mode="0600"):
    host.run(["install", "-D", "-o", owner, "-m", mode, "/dev/stdin", path], input=text)


def install_unit(host, name, command, *settings):
    lines = ["[Unit]", "StartLimitIntervalSec=0", "[Service]", f"ExecStart={command}", "Restart=always", "RestartSec=2", *settings]
    lines += ["[Install]", "WantedBy=multi-user.target", ""]
    write(host, f"/etc/systemd/system/{name}.service", "\n".join(lines), mode="0644")
    host.run(["systemctl", "enable", name])


def start_sshd(host, user, public_key):
    """Lets a new user log in. Returns the host's line for known_hosts."""
    return f"{host.name},{host.address} " + script(host, f"""
        useradd --create-home --password '*' {user}
        install -d -o {user} -m 0700 ~{user}/.ssh
        echo '{public_key}' > ~{user}/.ssh/authorized_keys
        ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
        systemctl enable --now ssh.service
        cat /etc/ssh/ssh_host_ed25519_key.pub""")
