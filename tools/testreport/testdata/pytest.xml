<?xml version="1.0" encoding="utf-8"?><testsuites name="pytest tests"><testsuite name="pytest" errors="1" failures="1" skipped="0" tests="3" time="0.292"><testcase classname="test_a" name="test_passes" time="0.004" /><testcase classname="test_a" name="test_fails" time="0.001"><failure message="assert (1 + 1) == 3">def test_fails():
        print("NODE_MOUNTS_SEED=7")
&gt;       assert 1 + 1 == 3
E       assert (1 + 1) == 3

test_a.py:6: AssertionError</failure><system-out>--------------------------------- Captured Out ---------------------------------
NODE_MOUNTS_SEED=7

</system-out></testcase><testcase classname="test_a" name="test_has_no_server" time="0.000"><error message="failed on setup with &quot;RuntimeError: no server&quot;">@pytest.fixture
    def server():
&gt;       raise RuntimeError("no server")
E       RuntimeError: no server

test_a.py:9: RuntimeError</error></testcase></testsuite></testsuites>