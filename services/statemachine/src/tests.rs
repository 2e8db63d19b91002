mod commands;
mod definitions;
