"""The types of the stored records. Pure."""
