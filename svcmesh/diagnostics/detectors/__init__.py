"""One module for each subject: plain facts in, problems out. How to add one is said one above."""
