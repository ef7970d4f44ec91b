"""The checks of a user's own state, and random commands for it. Real test clusters use some of these checks too."""
