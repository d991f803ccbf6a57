"""The routes from endpoints to instances, and the gateways that apply them."""
