"""The protocols of stock Phoenix and Supabase clients. Start with `dialog`."""
