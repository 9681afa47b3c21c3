"""The formats of a file of before-images."""
