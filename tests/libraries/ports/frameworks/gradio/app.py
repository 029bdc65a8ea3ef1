import os

import gradio as gr


def greet(request: gr.Request) -> str:
    return f"Hello, {request.username}."


def save(text: str, file: str) -> tuple[str, str]:
    return f"{text}: {os.path.getsize(file)} bytes", file


with gr.Blocks() as demo:
    gr.Markdown("# Edition one")
    demo.load(greet, outputs=gr.Markdown())
    inputs = [gr.Textbox(label="Text"), gr.File()]
    gr.Button("Save").click(save, inputs, [gr.Markdown(), gr.Image()])
    gr.Button("Log out", link="/logout")

demo.auth_message = None  # without it, Gradio's login page fails after a reload of this file

if __name__ == "__main__":
    demo.launch(auth=("ada", "lovelace"))
