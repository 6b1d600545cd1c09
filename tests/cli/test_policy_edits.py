"""Tools that read a policy and write it back keep all its settings. `warren policy diff` compares the result with a file."""

import json
import os
import subprocess
import unittest

from tests.ctl.fixtures import link_programs
from tests.support.cluster import Cluster, eventually, free_port, request, response_to

# No object matches these policies, so their links never connect.
URI = f"amqp://user:secret@127.0.0.1:{free_port()}"
SITES = f"[{{ name = 'here', uri = '{URI}' }}, {{ name = 'there', uri = '{URI}/there' }}]"
MIRROR = "mirror = { replicas = 3, min-in-sync = 2 }"
PAIR = "mode = 'primary-backup'\nprimary-backup = { nodes = ['node-1', 'node-2'], "
POLICIES = {
    "mirror": f"mode = 'mirror'\n{MIRROR}",
    "majority": "mode = 'mirror'\nmirror = { replicas = 'all', min-in-sync = 'majority', leaders = 'client-local' }",
    "single": "mode = 'mirror'\nmirror = { replicas = 2, min-in-sync = 1, synchronization = 'manual', promote-on-shutdown = 'always' }",
    "tuned": "mode = 'mirror'\nmirror = { replicas = ['node-3', 'node-1'], min-in-sync = 2, leaders = 'first', durability = 'memory', "
             "unclean = true, unclean-after = '3s', slow-replicas = 'wait' }\n"
             "limits = { max-length = 5, max-age = '1500ms', delayed-retry-min = '1s' }",
    "pair": PAIR + "min-in-sync = 2 }",
    "async": PAIR + "replication = 'async', max-lag = { messages = 7, time = '2s' }, fail-back = 'auto', clients = 'any' }",
    "shovel": f"apply-to = 'queues'\nmode = 'remote'\nremote = {{ shovel = {{ dest-uri = '{URI}', src-prefetch-count = 5 }} }}",
    "mirrored-shovel": f"apply-to = 'queues'\nmode = 'remote'\nremote = {{ shovel = {{ dest-uri = '{URI}' }} }}\n{MIRROR}",
    "federation": f"apply-to = 'queues'\nmode = 'remote'\nremote = {{ federation-upstream-set = 'all' }}\n{MIRROR}",
    "shared-exchange": f"apply-to = 'exchanges'\nmode = 'multi-active'\nmulti-active = {{ scope = 'exchange', sites = {SITES} }}",
    "shared-queue": f"apply-to = 'queues'\nmode = 'multi-active'\nmulti-active = {{ scope = 'queue', prefetch = 9, sites = {SITES} }}\n{MIRROR}",
    "prepared": "apply-to = 'queues'\nprepared = { exchange = 'amq.direct', check-queue = 'checks', end = 'rollback' }",
    "limits": "limits = { max-length = 5 }",
}


def policy_file(priority=0):
    return "".join(f"[[policy]]\nname = '{name}'\npattern = '^{name}$'\npriority = {priority}\n{settings}\n"
                   for name, settings in POLICIES.items())


def path(name):
    return f"/api/policies/%2F/{name}"


class PolicyEdits(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster('control.socket="control.sock"', name="here"))
        cls.node = cls.cluster.nodes[0]

    def setUp(self):
        self.node.apply(policy_file())

    def remove_all(self):
        for policy in self.node.get("/api/policies/%2F"):
            self.node.put(path(policy["name"]), None, "DELETE")

    def put(self, name, body):
        status, answer = response_to(self.node.http + path(name), "PUT", body)
        self.assertLess(status, 300, f"{name}: {answer}")

    def differences(self, text):
        (file := self.cluster.data / "expected.toml").write_text(text)
        return self.node.report("policy", "diff", file)["policies"]

    def assert_unchanged(self, priority=0):
        self.assertEqual(self.differences(policy_file(priority)), [])

    def test_a_policy_is_written_back_unchanged(self):
        for resource in ("", "/settings"):
            for priority in (0, 7, 0):
                with self.subTest(resource=resource, priority=priority):
                    for name in POLICIES:
                        self.put(name, self.node.get(path(name) + resource) | {"priority": priority})
                    self.assert_unchanged(priority)

    def test_a_key_is_added_and_removed_without_other_changes(self):
        for resource in ("", "/settings"):
            with self.subTest(resource=resource):
                for name in POLICIES:
                    policy = self.node.get(path(name) + resource)
                    self.put(name, policy | {"definition": policy["definition"] | {"alternate-exchange": "other"}})
                    policy = self.node.get(path(name) + resource)
                    self.assertEqual(policy["definition"].pop("alternate-exchange"), "other")
                    self.put(name, policy)
                self.assert_unchanged()

    def test_the_settings_create_the_same_policy(self):
        saved = {name: self.node.get(path(name) + "/settings") for name in POLICIES}
        self.remove_all()
        for name, policy in saved.items():
            self.put(name, policy)
        self.assertEqual({name: self.node.get(path(name) + "/settings") for name in POLICIES}, saved)
        # RabbitMQ's key `max-age` has whole seconds.
        self.assertEqual(self.differences(policy_file().replace("1500ms", saved["tuned"]["definition"]["max-age"])), [])

    def test_an_export_is_imported_unchanged(self):
        for resource in ("/api/definitions", "/api/definitions/%2F"):
            exported = self.node.get(resource)
            for is_empty in (False, True):
                with self.subTest(resource=resource, is_empty=is_empty):
                    self.node.apply(policy_file())
                    if is_empty:
                        self.remove_all()
                    self.node.put(resource, exported, "POST")
                    self.assert_unchanged()

    def test_an_edited_export_changes_only_what_was_edited(self):
        file = self.cluster.data / "definitions.json"
        exported = self.node.get("/api/definitions")["policies"]
        # Some tools drop the fields that they do not know.
        plain = [{key: value for key, value in policy.items() if key != "warren_policy"} for policy in exported]
        for priority, policies in ((4, exported), (5, plain), (6, exported)):
            if priority == 6:
                self.remove_all()
            file.write_text(json.dumps({"policies": [policy | {"priority": priority} for policy in policies]}))
            self.node.warren("definitions", "import", file)
            self.assert_unchanged(priority)

    def test_rabbitmqctl_writes_back_what_it_lists(self):
        program = link_programs(self.cluster.data / "bin") / "rabbitmqctl"
        environment = os.environ | {"WARREN_CONFIG": str(self.node.directory / "config.toml"), "SYS_PREFIX": str(self.node.directory)}

        def ctl(*words):
            return subprocess.run([program, "--silent", *words], env=environment, check=True, capture_output=True, text=True).stdout

        for line in ctl("list_policies").splitlines():
            _, name, pattern, apply_to, definition, _ = line.split("\t")
            ctl("set_policy", name, pattern, definition, "--apply-to", apply_to, "--priority", "3")
        self.assert_unchanged(3)
        ctl("export_definitions", file := self.cluster.data / "ctl.json")
        self.remove_all()
        ctl("import_definitions", file)
        eventually("imported", lambda: len(self.node.get("/api/policies/%2F")) == len(POLICIES))
        self.assert_unchanged(3)

    def test_settings_change_the_mode(self):
        pair, mirror = (self.node.get(path(name) + "/settings") for name in ("pair", "mirror"))
        for settings, changes in ((pair["settings"], 1), (mirror["settings"], 0)):
            self.put("mirror", mirror | {"settings": settings})
            self.assertEqual(self.node.get(path("mirror") + "/settings")["settings"], settings)
            self.assertEqual(len(self.differences(policy_file())), changes)

    def test_an_invalid_edit_changes_nothing(self):
        for name, edit in [
            ("mirror", {"definition": {"ha-mode": "exactly", "ha-params": 1}}),
            ("pair", {"definition": {"ha-mode": "all"}}),
            ("shovel", {"definition": {"federation-upstream-set": "all"}}),
            ("limits", {"definition": {}}),
            ("mirror", {"settings": {"mode": "mirror", "mirror": {"replicas": 2}}}),
            *(("limits", {"settings": it}) for it in ("mirror", {"mode": "other"}, {"name": "x"}, {"mode": "primary-backup"})),
        ]:
            with self.subTest(name=name, edit=edit):
                self.assertEqual(self.node.status("PUT", path(name), self.node.get(path(name)) | edit), 400)
        self.assert_unchanged()

    def test_a_policymaker_neither_reads_nor_extends_a_link(self):
        self.node.put("/api/users/maker", {"password": "maker", "tags": "policymaker"})
        self.node.put("/api/permissions/%2F/maker", dict.fromkeys(("configure", "write", "read"), ".*"))
        shovel = self.node.get(path("shovel") + "/settings")
        for method, resource, body in [
            ("GET", path("shovel") + "/settings", None),
            ("GET", path("shared-queue") + "/settings", None),
            ("PUT", path("copy"), shovel),
            ("PUT", path("shovel"), self.node.get(path("shovel")) | {"pattern": "^other$"}),
        ]:
            with self.subTest(method=method, resource=resource), self.assertRaisesRegex(OSError, "HTTP Error 40[13]"):
                request(self.node.http + resource, method, body, "maker")
        for method, resource in (("GET", "/api/policies"), ("GET", path("shovel")), ("POST", path("shovel") + "/diff")):
            with request(self.node.http + resource, method, user="maker") as response:
                self.assertNotIn(b"secret", response.read(), resource)
        request(self.node.http + path("pair"), "PUT", self.node.get(path("pair") + "/settings"), "maker").close()
        self.assert_unchanged()
