"""LangChain's own tests of a sandbox, and the example of docs/guides/frameworks.md with a scripted model."""

import warnings

import pytest
from deepagents.backends import LocalShellBackend
from frameworks import MOUNTS, WORKDIR, read_and_end, turn_of_the_page
from lab import OPTIONS, POOL, User
from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
from langchain_core.messages import AIMessage
from node_mounts.deepagents import NodeMountsBackend
from node_mounts.sandboxes import SandboxClient

with warnings.catch_warnings(action="ignore"):  # its tests of models have the marks of other plugins
    from langchain_tests.integration_tests import SandboxIntegrationTests


# These expect what deepagents no longer does: relative paths from glob, and the refusal to replace a file.
OUTDATED = {
    "test_glob",
    "test_glob_basic_pattern",
    "test_glob_hidden_files_explicitly",
    "test_glob_with_character_class",
    "test_glob_with_directories",
    "test_glob_with_question_mark",
    "test_write_existing_file_fails",
}


@pytest.mark.parametrize("name", sorted(OUTDATED))
def test_an_outdated_test_fails_in_a_local_directory_too(name, tmp_path):
    with pytest.raises(AssertionError):
        getattr(TestConformance(), name)(LocalShellBackend(tmp_path, virtual_mode=False), str(tmp_path / name))


@pytest.mark.filterwarnings("ignore:Class-scoped fixtures")  # the base class has one
class TestConformance(SandboxIntegrationTests):
    sandbox_root_dir = f"{WORKDIR}/tests/"

    @pytest.fixture(autouse=True)
    def no_claim_is_left(self):
        """These tests share a sandbox."""

    @pytest.fixture(autouse=True)
    def expect_outdated_tests_to_fail(self, request):
        if request.node.name in OUTDATED:
            request.applymarker(pytest.mark.xfail(raises=AssertionError, strict=True))

    @pytest.fixture(scope="class")
    def sandbox(self):
        with SandboxClient(**OPTIONS) as sandboxes:
            yield NodeMountsBackend(sandboxes.create_sandbox(POOL, user=User().name, mounts=MOUNTS))

    def test_a_large_edit_and_an_upload_keep_the_mode_and_the_symlink(self, sandbox):
        script, link = f"{WORKDIR}/script", f"{WORKDIR}/link"
        sandbox.execute(f"echo old >{script}; chmod 750 {script}; ln -s script {link}")
        assert sandbox.edit(script, "old", "new " * 50_000).error is None
        assert sandbox.download_files([link])[0].content == b"new " * 50_000 + b"\n"
        assert sandbox.upload_files([(link, b"uploaded")])[0].error is None
        assert sandbox.execute(f"cat {script}; stat -c ' %a' {script}").output == "uploaded 750\n"


class Script(GenericFakeChatModel):
    def bind_tools(self, *_, **__):
        return self


def test_the_page_works(ada):
    write = {"name": "write_file", "args": {"file_path": f"{WORKDIR}/plan", "content": "done"}, "id": "1"}
    flood = {"name": "execute", "args": {"command": "seq 60000"}, "id": "2"}
    count = {"name": "execute", "args": {"command": f"ls /tmp/large_tool_results | wc -l >>{WORKDIR}/plan"}, "id": "3"}
    calls = [AIMessage("", tool_calls=[call]) for call in (write, flood, count)]
    model = Script(messages=iter([*calls, AIMessage("Written.")]))
    assert turn_of_the_page("deepagents", model)(ada.name, "Make a plan.") == "Written."
    assert read_and_end(ada, "plan") == b"done1\n"
