"""Publishes the events of the API's event subscriptions to SNS at the fallback.

A subscription is a position in the event log, which is stored after the events were published. So it needs no
queue, and no change of a cluster waits for SNS.
"""
