"""Endpoints for stock Phoenix and Supabase clients."""
