"""Install, upgrade, diagnose and uninstall the agent on a device."""
