"""`ringwise import --follow`: an import that goes on copying what changes in Redis."""
