"""Sentence embeddings from sentence-transformers/all-MiniLM-L6-v2, computed on the CPU."""

import numpy
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer, Truncation

# The model's ONNX export, which needs no PyTorch. It is downloaded once, and has 90 MB.
REPOSITORY = "Xenova/all-MiniLM-L6-v2"

model = onnxruntime.InferenceSession(hf_hub_download(REPOSITORY, "onnx/model.onnx"))
settings = Tokenizer.from_file(hf_hub_download(REPOSITORY, "tokenizer.json"))
settings.padding, settings.truncation = None, Truncation(max_length=256)
tokenizer = settings.compile()


def embed(text: str) -> list[float]:
    """Returns the mean of the tokens' vectors, scaled to length 1."""
    ids = numpy.array([tokenizer.encode(text).ids], dtype=numpy.int64)
    inputs = {
        "input_ids": ids,
        "attention_mask": numpy.ones_like(ids),
        "token_type_ids": numpy.zeros_like(ids),
    }
    mean = model.run(["last_hidden_state"], inputs)[0][0].mean(axis=0)
    return [round(float(number), 6) for number in mean / numpy.linalg.norm(mean)]
