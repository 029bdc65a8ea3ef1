"""Downloads SmolLM2-135M-Instruct, and writes it in five sizes into the directory MODELS.

llama.cpp's own converter knows hundreds of architectures, but needs PyTorch. This script converts only this model.
"""

import argparse
import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

if __name__ == "__main__":  # before the other imports, so that --help works without the packages
    argparse.ArgumentParser(description=__doc__).parse_args()

import catalog
import gguf
import numpy
from huggingface_hub import snapshot_download

REPOSITORY = "HuggingFaceTB/SmolLM2-135M-Instruct"
QUANTIZATIONS = ("f16", "q8_0", "q5_0", "q4_0")  # made from f32


def read_tensors(file: Path) -> dict[str, Any]:
    """Reads a safetensors file as float32. NumPy has no bfloat16, which is the upper half of a float32."""
    data = file.read_bytes()
    start = 8 + int.from_bytes(data[:8], "little")
    header = json.loads(data[8:start])
    header.pop("__metadata__", None)
    tensors = {}
    for name, entry in header.items():
        if entry["dtype"] != "BF16":
            raise ValueError(f"the tensor {name} in {file} has the type {entry['dtype']}: must be BF16")
        begin, end = entry["data_offsets"]
        halves = numpy.frombuffer(data[start + begin : start + end], "<u2")
        tensors[name] = (halves.astype(numpy.uint32) << 16).view(numpy.float32).reshape(entry["shape"])
    return tensors


def interleave_rows(weights: Any, heads: int) -> Any:
    """For positions, Transformers pairs row i of a head with row i + size/2, and llama.cpp pairs adjacent rows."""
    rows = numpy.arange(len(weights)).reshape(heads, 2, -1)
    return weights[rows.transpose(0, 2, 1).ravel()]


def add_architecture(writer: gguf.GGUFWriter, config: dict[str, Any]) -> None:
    writer.add_file_type(gguf.LlamaFileType.ALL_F32)
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(config["num_attention_heads"])
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
    writer.add_rope_freq_base(config["rope_theta"])


def add_tokenizer(writer: gguf.GGUFWriter, source: Path) -> None:
    tokenizer = json.loads((source / "tokenizer.json").read_bytes())
    ids = tokenizer["model"]["vocab"]
    tokens = sorted(ids, key=ids.get)
    special = {token["content"] for token in tokenizer["added_tokens"] if token["special"]}
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types([gguf.TokenType.CONTROL if token in special else gguf.TokenType.NORMAL for token in tokens])
    gguf.SpecialVocab(source, load_merges=True).add_to_gguf(writer)  # also adds the chat template


def write_f32(file: Path) -> None:
    source = Path(snapshot_download(REPOSITORY, allow_patterns=["config.json", "tokenizer*.json", "model.safetensors"]))
    config = json.loads((source / "config.json").read_bytes())
    writer = gguf.GGUFWriter(file, "llama")
    add_architecture(writer, config)
    add_tokenizer(writer, source)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    for name, weights in read_tensors(source / "model.safetensors").items():
        if name.endswith("q_proj.weight"):
            weights = interleave_rows(weights, config["num_attention_heads"])
        elif name.endswith("k_proj.weight"):
            weights = interleave_rows(weights, config["num_key_value_heads"])
        writer.add_tensor(names.get_name(name, try_suffixes=[".weight"]), weights)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def quantize(original: Path, file: Path, size: str) -> None:
    done = subprocess.run(["llama-quantize", original, file, size], capture_output=True, check=False)
    if done.returncode != 0:
        sys.exit(f"llama-quantize has failed for {size}:\n{done.stderr.decode(errors='replace')[-2000:]}")


def main() -> None:
    if not shutil.which("llama-quantize"):
        sys.exit("llama-quantize is not on the PATH: install llama.cpp")
    catalog.DIRECTORY.mkdir(parents=True, exist_ok=True)
    for size in ("f32", *QUANTIZATIONS):
        file = catalog.DIRECTORY / f"smol-{size}.gguf"
        if not file.exists():
            draft = file.with_suffix(".draft")  # Workers never see half a file.
            if size == "f32":
                write_f32(draft)
            else:
                quantize(file.with_stem("smol-f32"), draft, size)
            draft.replace(file)
        print(f"{file.stem} needs {catalog.estimate_megabytes(file.stem)} MB of memory")


if __name__ == "__main__":
    main()
