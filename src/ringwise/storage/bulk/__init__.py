"""This package reads and stores rows in bulk, for joins, refills, restores and undos (T4).

reader.py reads the rows of an engine or a store, and core/data/row_batch.py makes batches of them. ingestion.py checks such a
batch, and adds it to the rows in ingested.py, which the next flush writes straight into the engine.
"""
