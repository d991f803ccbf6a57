"""Publishes the events of the API's event subscriptions to SNS at the fallback."""
