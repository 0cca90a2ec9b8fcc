"""Typed bucket handles: conversion between application classes and plain data."""
