"""The tests of the Helm chart. `../helm_chart.py` runs them."""
