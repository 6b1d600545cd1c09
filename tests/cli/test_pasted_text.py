"""Files with the characters that copying from a web page leaves in them."""

import subprocess
import tomllib

from tests.ctl.fixtures import NodeTest
from tests.support.cluster import WARREN

POLICY = '[[policy]]\nname = "two"\npattern = "^orders"\nmode = "mirror"\n'


class PastedText(NodeTest):
    def warren(self, *arguments) -> subprocess.CompletedProcess:
        return subprocess.run([WARREN, *arguments], env=self.target.environment, capture_output=True, text=True, check=False)

    def test_spaces_around_values_of_rabbitmq_conf_are_dropped(self):
        self.configure("default_user =\u00a0admin\n\u00a0heartbeat\u00a0=\u202f9\u200b\u00a0# seconds\ndefault_vhost = 'a\u00a0'\n")
        ended = self.warren("config", "show", "--rabbitmq")
        options = tomllib.loads(ended.stdout)
        self.assertEqual([options["users"]["default-user"], options["amqp"]["heartbeat"], options["users"]["default-vhost"]],
                         ["admin", "9s", "a\u00a0"])
        self.assertIn("default_vhost: the value contains a non-ASCII space", ended.stderr)

    def test_errors_in_a_policy_file_name_the_character(self):
        file = self.target.work / "policy.toml"
        for old, new, expected in (
            ("name =", "name\u00a0=", r":2:.*column 5 has a no-break space \(U\+00A0\)"),
            ('= "two"', '=\u00a0"two"', r":2:.*column 7 has a no-break space"),
            ('"mirror"', '"mirror\u00a0"', r":4:.*column 15 has a no-break space"),
            ('"two"', "\u201ctwo\u201d", r":2:.*column 8 has a typographic quote"),
        ):
            file.write_text(POLICY.replace(old, new))
            self.assertRegex(self.warren("policy", "check", file).stderr, expected)
