"""Re-exports the minting of tokens and permits, which is in `signing.tokens`."""

from presence_actors.signing.tokens import mint, mint_permit

__all__ = ["mint", "mint_permit"]
