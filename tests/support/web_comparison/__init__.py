"""Runs the same steps on a zdynamo store and on a framework's own store, called the *reference*.

The results must be equal. A *rule* is a deliberate difference: a named branch that makes the reference behave as one
row of docs/guide/web-differences.md says. A rule therefore excuses nothing, and the comparison continues after it.

- `runner.py` has the rules, the virtual clock and the cluster.
- `browser.py` has the steps of a session, and `django_sites.py` and its siblings have the sites and references.
- `caches.py` has the steps and references of the Django cache.

The tests are in tests/web/test_differences.py.
"""
