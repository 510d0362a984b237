"""Every public method has its Python method."""

import inspect
import pathlib
import re
import unittest

from google.protobuf import descriptor_pool

import pvc
from pvc.v1.api import METHODS

TOP = pathlib.Path(__file__).resolve().parents[2]


class Methods(unittest.TestCase):
    def test_every_public_method_has_one(self):
        pool = descriptor_pool.Default()
        files = [pool.FindFileByName(f"pvc/v1/{path.name}") for path in TOP.glob("proto/proto/pvc/v1/*.proto")]
        services = [service for file in files for service in file.services_by_name.values()]
        public = [f"/{service.full_name}/{method.name}" for service in services for method in service.methods]
        self.assertEqual(sorted(public), sorted(method.path for method in METHODS.values()))

    def test_what_was_released_is_still_there(self):
        releases = sorted((TOP / "compat").glob("*/python-methods.txt"))
        self.assertTrue(releases)
        for release in releases:
            for line in release.read_text().splitlines():
                path, name = line.split()
                self.assertIn(name, METHODS, f"released with format {release.parent.name}")
                self.assertEqual(METHODS[name].path, path)

    def test_each_is_a_method_with_a_text(self):
        for name, method in METHODS.items():
            function = getattr(pvc.Client, name)
            self.assertTrue(inspect.isfunction(function), name)
            self.assertGreater(len(function.__doc__.split()), 3, name)

    def test_what_is_asked_about_needs_no_name(self):
        parameters = inspect.signature(pvc.Client.start_vm).parameters
        by_place = [name for name, p in parameters.items() if p.kind is p.POSITIONAL_OR_KEYWORD]
        self.assertEqual(by_place, ["self", "name"])
        self.assertEqual(set(parameters), {"self", "name", "node", "request_id", "timeout"})
        with self.assertRaises(TypeError):
            pvc.Client.start_vm(None, "web1", vm="web1")

    def test_rules_are_taken_away_only_by_a_list(self):
        with self.assertRaisesRegex(TypeError, "rules"):
            pvc.Client.replace_acl(None, "lan")

    def test_none_is_neither_an_empty_list_nor_osd_0(self):
        with self.assertRaisesRegex(TypeError, "rules"):
            pvc.Client.replace_acl(None, "lan", rules=None)
        for method in (pvc.Client.delete_osd, pvc.Client.replace_osd, pvc.Client.update_osd):
            for given in ({}, {"id": None}):
                with self.assertRaisesRegex(TypeError, "id"):
                    method(None, **given)

    def test_a_list_that_is_given_is_set(self):
        build = METHODS["update_vm"].build
        for given in ([], ["hv1"]):
            self.assertTrue(build(node_limit=given, set_node_limit=None).set_node_limit)
        self.assertFalse(build(node_limit=None, set_node_limit=None).set_node_limit)
        self.assertFalse(build(node_limit=[], set_node_limit=False).set_node_limit)

    def test_the_package_is_of_the_houses_version(self):
        versions = [
            re.search(r'^version = "(.+)"$', (TOP / file).read_text(), re.MULTILINE).group(1)
            for file in ("Cargo.toml", "python/pyproject.toml")
        ]
        self.assertEqual(versions[0], versions[1])
