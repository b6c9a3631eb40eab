"""The record of expensive test cases, and its update from JUnit reports."""

from tests import durations

REPORT = """<testsuites><testsuite>
<testcase classname="tests.test_a" name="slower[0.5]" time="3.14"/>
<testcase classname="tests.test_a" name="faster" time="0.02"/>
<testcase classname="tests.test_a.TestGroup" name="method" time="1"/>
<testcase classname="tests.test_a" name="skipped" time="0"><skipped/></testcase>
<testcase classname="tests.test_a" name="hung" time="600"><failure/></testcase>
<testcase time="9"/>
</testsuite></testsuites>"""


def test_an_update_changes_only_the_cases_that_passed(tmp_path):
    for suite in ("slow-sample", "wheel"):
        (tmp_path / f"mpich-{suite}.xml").write_text(REPORT)
    ((report, limit),) = durations.find_reports(tmp_path)
    cases = {"faster": 5.0, "skipped": 6.0, "not_run": 7.0}
    durations.update({"tests/test_a.py": cases}, report, limit)
    assert cases == {
        "slower[0.5]": 3.14,
        "TestGroup::method": 1.0,
        "skipped": 6.0,
        "not_run": 7.0,
    }


def test_removed_tests_leave_the_record(request):
    file, name = request.node.nodeid.split("::")
    record = {file: {f"{name}[1]": 2.0, "test_gone": 2.0}, "gone.py": {name: 2.0}}
    assert durations.without_removed_tests(record) == {file: {f"{name}[1]": 2.0}}
