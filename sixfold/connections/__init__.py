"""How commands reach the control plane, and run the engines' client programs."""
